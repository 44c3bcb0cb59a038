//! Tests `synod completions`. The bash script is also loaded into bash and asked for completions.

use std::process::Command;

use crate::synod::{TestHome, stderr, stdout};

fn completion_script(home: &TestHome, shell: &str) -> String {
    let output = home.run(&["completions", shell]);
    assert_eq!(output.status.code(), Some(0), "{shell}: {}", stderr(&output));
    stdout(&output)
}

#[test]
fn each_shell_gets_a_script_with_commands_and_flags() {
    let home = TestHome::new();
    for (shell, registration) in
        [("bash", "complete -F _synod"), ("zsh", "#compdef synod"), ("fish", "complete -c synod")]
    {
        let script = completion_script(&home, shell);
        for part in [registration, "dead-letter", "decommission", "in-flight"] {
            assert!(script.contains(part), "the {shell} script lacks `{part}`");
        }
    }
    assert_eq!(home.run(&["completions", "tcsh"]).status.code(), Some(2));
}

#[test]
fn bash_completes_commands_subcommands_and_flags() {
    // Calls the completion function as bash does: with the command, the current word and the
    // previous word.
    const COMPLETE: &str = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        _synod synod "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
        echo "${COMPREPLY[*]}""#;
    let home = TestHome::new();
    let script = home.dir.path().join("synod.bash");
    std::fs::write(&script, completion_script(&home, "bash")).expect("the script is written");
    for (typed, expected) in [
        ("synod reb", "rebalance"),
        ("synod dead-letter d", "discard"),
        ("synod node join-token --us", "--uses"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", COMPLETE]).arg(&script).args(typed.split(' '));
        let output = bash.output().expect("bash runs");
        assert_eq!(stdout(&output).trim(), expected, "{typed}: {}", stderr(&output));
    }
}

#[test]
fn every_command_gets_a_manual_page() {
    let home = TestHome::new();
    let dir = home.path.join("man/man1");
    let output = home.run(&["man-pages", dir.to_str().expect("UTF-8")]);
    assert!(output.status.success(), "{}", stderr(&output));
    let page = |name| std::fs::read_to_string(dir.join(name)).expect("the page exists");
    assert!(page("synod.1").contains("Exit codes"));
    assert!(page("synod-node-decommission.1").contains("\\-\\-wait"));
    assert_eq!(home.run(&["man-pages", "/dev/null/man1"]).status.code(), Some(2));
}
