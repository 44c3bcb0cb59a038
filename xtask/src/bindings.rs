//! `cargo xtask bindings`: builds the packages for Kotlin, Swift and Python, and tests them.
//!
//! All three load the library of `clients/ffi`. The code that calls it is generated into each
//! package's directory, and is not committed. The test is `clients/ffi/tests/scenario.test.mjs`.

use std::env::consts::{ARCH, DLL_PREFIX, DLL_SUFFIX, OS};
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Subcommand, ValueEnum};

use crate::subprocess::{self, check, program};
use crate::{paths, web};

/// The package of the Kotlin compiler that is installed if the machine has none. It includes the
/// coroutines library.
const KOTLIN: &str = "kotlin=2.3.20";
/// Where Debian's package `libjna-java` installs the JNA jar. The environment variable `JNA_JAR`
/// overrides this path.
const JNA_JAR: &str = "/usr/share/java/jna.jar";

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

#[derive(Subcommand)]
pub(crate) enum Action {
    /// Build the library, and generate its bindings into `clients/{kotlin,python,swift}`.
    ///
    /// With the argument `python`, also build a wheel. With `kotlin`, also build a jar. Both go
    /// into `target/bindings/packages`. The wheel needs Python with pip. The jar needs a JDK, JNA,
    /// and `kotlinc` or micromamba.
    Build {
        /// The packages to build.
        languages: Vec<Language>,
        /// Optimise the library, which takes about ten minutes on two cores.
        #[arg(long)]
        release: bool,
    },
    /// Run one scenario in each language, against a real cluster and a browser.
    ///
    /// Needs Node.js and Chromium. For Swift, see `clients/swift/with-swift.sh`.
    Test {
        /// The languages to test.
        #[arg(required = true)]
        languages: Vec<Language>,
        /// Use the `synod` binary in this directory instead of building it.
        #[arg(long)]
        built: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    Kotlin,
    Python,
    Swift,
}

pub(crate) fn run(action: Action) -> bool {
    let result = match action {
        Action::Build { languages, release } => build(&languages, release),
        Action::Test { languages, built } => test(&languages, built),
    };
    result.inspect_err(|error| eprintln!("bindings: {error}")).is_ok()
}

fn client(path: &str) -> PathBuf {
    paths::workspace_root().join("clients").join(path)
}

/// Returns a path in this task's own target directory.
fn output(path: &str) -> Result<PathBuf> {
    Ok(std::path::absolute(paths::target_dir())?.join("bindings").join(path))
}

fn ffi_cargo(command: &str) -> Result<Command> {
    let mut cargo = subprocess::cargo();
    cargo.arg(command).current_dir(client("ffi")).env("CARGO_TARGET_DIR", output("")?);
    Ok(cargo)
}

fn copy(from: &Path, to: &Path) -> Result {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    // Remove the old file instead of overwriting it, because a process may have the old library
    // mapped.
    let _ = fs::remove_file(to);
    fs::copy(from, to).map(drop).map_err(|error| format!("{}: {error}", from.display()).into())
}

fn build(languages: &[Language], release: bool) -> Result {
    generate(release)?;
    if languages.contains(&Language::Python) {
        println!("{}", build_wheel(&output("packages")?)?.display());
    }
    if languages.contains(&Language::Kotlin) {
        println!("the class path: {}", build_jar()?);
    }
    Ok(())
}

/// Builds the library, and puts it and its generated bindings into the three packages.
pub(crate) fn generate(release: bool) -> Result {
    if release {
        check(ffi_cargo("build")?.args(["--locked", "--package", "uniffi-bindgen"]))?;
        check(ffi_cargo("build")?.args(["--locked", "--release"]))?;
    } else {
        check(ffi_cargo("build")?.args(["--locked", "--workspace"]))?;
    }
    let name = format!("{DLL_PREFIX}synod{DLL_SUFFIX}");
    let library = output(if release { "release" } else { "debug" })?.join(&name);
    let generated = output("generated")?;
    for language in ["kotlin", "python", "swift"] {
        let mut generator = program(output("debug/uniffi-bindgen")?);
        generator.args([
            "generate",
            "--no-format",
            "--config",
            "uniffi.toml",
            "--language",
            language,
        ]);
        generator.arg("--out-dir").arg(&generated).arg(&library).current_dir(client("ffi"));
        subprocess::output(&mut generator)?;
    }
    // Strip the library only after the generator has run, because the generator reads its symbols.
    copy(&library, &generated.join(&name))?;
    check(program("strip").arg("-x").arg(generated.join(&name)))?;
    // JNA looks for a library in the jar under a name like `linux-x86-64`.
    let platform = format!("{}-{}", OS.replace("macos", "darwin"), ARCH.replace('_', "-"));
    let copies = [
        ("synod.py", "python/synod/_native.py".to_owned()),
        (&name, format!("python/synod/{name}")),
        ("dev/synod/synod.kt", "kotlin/src/generated/kotlin/dev/synod/Generated.kt".to_owned()),
        (&name, format!("kotlin/src/generated/resources/{platform}/{name}")),
        ("synod.swift", "swift/Sources/Synod/Generated.swift".to_owned()),
        ("SynodFFI.h", "swift/Sources/SynodFFI/SynodFFI.h".to_owned()),
        (&name, format!("swift/lib/{name}")),
    ];
    copies.iter().try_for_each(|(from, to)| copy(&generated.join(from), &client(to)))
}

/// Builds the wheel in `directory`, and returns its path. It works with any Python 3 from 3.11 on,
/// on the system for which the library was built.
pub(crate) fn build_wheel(directory: &Path) -> Result<PathBuf> {
    let script = "import sysconfig; print(sysconfig.get_platform())";
    let platform = subprocess::output(program("python3").args(["-c", script]))?;
    // Remove the build directory. Otherwise setuptools would pack whatever an earlier build has
    // left in it.
    let _ = fs::remove_dir_all(client("python/build"));
    let mut pip = program("python3");
    pip.args(["-m", "pip", "wheel", "--quiet", "--no-deps", "--disable-pip-version-check"]);
    pip.arg(format!("--config-settings=--build-option=--plat-name={}", platform.trim()));
    check(pip.arg("--wheel-dir").arg(directory).arg(client("python")))?;
    let (version, tag) = (env!("CARGO_PKG_VERSION"), platform.trim().replace(['-', '.'], "_"));
    Ok(directory.join(format!("synod_client-{version}-py3-none-{tag}.whl")))
}

/// Returns the directory of the Kotlin compiler. Installs the compiler if `KOTLIN_HOME` is not set.
fn kotlin_home() -> Result<PathBuf> {
    if let Some(home) = std::env::var_os("KOTLIN_HOME") {
        return Ok(home.into());
    }
    let prefix = std::path::absolute(paths::target_dir())?.join("kotlin");
    if !prefix.join("libexec/kotlin/bin/kotlinc").exists() {
        let mut install = program("micromamba");
        install.args([
            "create",
            "--yes",
            "--quiet",
            "--no-deps",
            "--channel",
            "conda-forge",
            KOTLIN,
        ]);
        check(install.arg("--prefix").arg(&prefix))?;
    }
    Ok(prefix.join("libexec/kotlin"))
}

fn kotlinc(class_path: &str, jar: &Path) -> Result<Command> {
    let mut compiler = program(kotlin_home()?.join("bin/kotlinc"));
    // Give the compiler more memory, because the generated file has 20,000 lines.
    compiler.env("JAVA_OPTS", "-Xmx2g").args(["-nowarn", "-cp", class_path, "-d"]).arg(jar);
    Ok(compiler)
}

/// Builds the jar, with the library in it. Returns the class path that a program needs.
fn build_jar() -> Result<String> {
    let jna = PathBuf::from(std::env::var_os("JNA_JAR").unwrap_or_else(|| JNA_JAR.into()));
    if !jna.exists() {
        return Err(
            format!("{} is missing: install libjna-java, or set JNA_JAR", jna.display()).into()
        );
    }
    let libraries = kotlin_home()?.join("lib");
    let libraries =
        ["kotlin-stdlib.jar", "kotlinx-coroutines-core-jvm.jar"].map(|it| libraries.join(it));
    let class_path =
        format!("{}:{}:{}", libraries[0].display(), libraries[1].display(), jna.display());
    let jar = output("packages/synod-client.jar")?;
    let sources = ["kotlin/src/main/kotlin", "kotlin/src/generated/kotlin"].map(client);
    check(kotlinc(&class_path, &jar)?.args(sources))?;
    let resources = client("kotlin/src/generated/resources");
    check(program("jar").args(["--update", "--file"]).arg(&jar).arg("-C").arg(resources).arg("."))?;
    Ok(format!("{}:{class_path}", jar.display()))
}

/// Builds a language's scenario against its package, and returns the command that starts it.
fn build_scenario(language: Language) -> Result<Vec<String>> {
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    match language {
        Language::Python => {
            let environment = output("venv")?;
            check(program("python3").args(["-m", "venv", "--clear"]).arg(&environment))?;
            let mut pip = program(environment.join("bin/pip"));
            pip.args(["install", "--quiet", "--no-index", "--disable-pip-version-check"]);
            check(pip.arg(build_wheel(&output("packages")?)?))?;
            Ok([environment.join("bin/python"), client("python/tests/scenario.py")]
                .map(text)
                .into())
        }
        Language::Kotlin => {
            let (class_path, jar) = (build_jar()?, output("scenario.jar")?);
            check(kotlinc(&class_path, &jar)?.arg(client("kotlin/tests/Scenario.kt")))?;
            let class_path = format!("{}:{class_path}", jar.display());
            Ok(["java", "-cp", &class_path, "ScenarioKt"].map(str::to_owned).into())
        }
        Language::Swift => {
            let with_swift = client("swift/with-swift.sh");
            check(program(&with_swift).args(["swift", "build"]).current_dir(client("swift")))?;
            Ok([with_swift, client("swift/.build/debug/Scenario")].map(text).into())
        }
    }
}

fn test(languages: &[Language], built: Option<PathBuf>) -> Result {
    check(ffi_cargo("fmt")?.args([
        "--check",
        "--package",
        "synod-ffi",
        "--package",
        "uniffi-bindgen",
    ]))?;
    generate(false)?;
    let mut programs = serde_json::Map::new();
    for language in languages {
        let name = language.to_possible_value().map(|value| value.get_name().to_owned());
        programs.insert(name.unwrap_or_default(), build_scenario(*language)?.into());
    }
    // The test uses the web client's support code, which imports the TypeScript SDK, so both must
    // be installed.
    let is_installed = client("typescript/dist").exists() && client("web/node_modules").exists();
    let install = || {
        web::install("clients/typescript")
            && web::npm("clients/typescript", &["run", "build"])
            && web::install("clients/web")
    };
    if !web::has_browser() || !is_installed && !install() {
        return Err("cannot set up the browser".into());
    }
    let binary = built.or_else(web::build).ok_or("cannot build synod")?.join("synod");
    let mut node = program("node");
    node.args(["--test", "--test-reporter=spec"]).arg(client("ffi/tests/scenario.test.mjs"));
    node.env("SYNOD_PROGRAMS", serde_json::Value::Object(programs).to_string());
    check(node.env("SYNOD_BINARY", paths::workspace_root().join(binary)))
}
