//! Checks that the help lists every command in one group and shows valid examples for each.

use clap::{Command, Parser as _};

use crate::args::help::GROUPS;
use crate::args::{Cli, command_with_help};

/// Returns `command` and all commands below it, each with its path, such as `synod node drain`.
fn all_commands(path: String, command: &Command) -> Vec<(String, &Command)> {
    let descendants = command.get_subcommands().flat_map(|subcommand| {
        all_commands(format!("{path} {}", subcommand.get_name()), subcommand)
    });
    let mut commands: Vec<_> = descendants.collect();
    commands.push((path, command));
    commands
}

/// Returns the arguments of each example in a command's help, as a shell would pass them.
fn example_arguments(command: &Command) -> Vec<Vec<String>> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let text = text.replace("\\\n", "");
    let lines = text.lines().filter(|line| line.starts_with("  synod "));
    let words = lines.map(|line| shlex::split(line).expect("an example has balanced quotes"));
    words.map(|words| words.into_iter().take_while(|word| word != ">").collect()).collect()
}

#[test]
fn every_command_is_listed_in_exactly_one_group() {
    let root = command_with_help();
    let help = root.clone().render_help().to_string();
    for name in root.get_subcommands().map(Command::get_name) {
        let groups: Vec<_> = GROUPS.iter().filter(|group| (group.contains)(name)).collect();
        assert_eq!(groups.len(), 1, "the number of groups that contain `{name}`");
        let heading = format!("{}:\n", groups[0].title);
        let section = help.split("\n\n").find(|section| section.starts_with(&heading));
        let entry = format!("\n  {name} ");
        assert!(section.is_some_and(|section| section.contains(&entry)), "{name}\n{help}");
    }
}

#[test]
fn top_level_help_fits_in_80_columns() {
    let help = command_with_help().term_width(0).render_help().to_string();
    for line in help.lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }
}

#[test]
fn every_command_has_an_example_and_every_example_parses() {
    let root = command_with_help();
    for (path, command) in all_commands("synod".to_owned(), &root) {
        let examples = example_arguments(command);
        assert!(!examples.is_empty(), "`{path}` has no example: add one to args/examples.rs");
        for arguments in examples {
            assert!(arguments.join(" ").starts_with(&path), "`{path}` shows {arguments:?}");
            if let Err(error) = Cli::try_parse_from(&arguments) {
                panic!("{arguments:?}: {error}");
            }
        }
    }
}

#[test]
fn every_command_and_argument_is_described() {
    let root = command_with_help();
    for (path, command) in all_commands("synod".to_owned(), &root) {
        assert!(command.get_about().is_some(), "`{path}` has no description");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "`{path}`: {} has no help", argument.get_id());
        }
    }
}
