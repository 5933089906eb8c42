//! The templates' own steps and Dockerfiles. Their base images are replaced by images of this machine's programs, so that no registry is
//! needed.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cluster_tests::{Engine, Sandbox, example};
use serde_json::Value;

use super::dependencies;
use super::user::{User, printed};

/// Replaces Cargo: checks that the first build has an empty program and the dependency, and the second one all sources. The result
/// is an example program.
const CARGO: &str = r#"#!/busybox sh
test "$*" = 'build --release' || exit 8
test -f Cargo.toml && test -f greeting/src/lib.rs || exit 9
if test ! -e target; then
  mkdir target
  exec grep -qx 'fn main() { }' src/main.rs
fi
grep -q 'fn answer' src/main.rs && test -f src/http.rs && test -f src/text/ending.rs || exit 7
mkdir target/release && cp /hello target/release/function
"#;

/// Replaces Go: checks that the modules are downloaded without the sources, and that the build has all sources without the tests.
const GO: &str = r#"#!/busybox sh
test -f go.mod && test -f greeting/go.mod || exit 9
test ! -e main_test.go || exit 7
if test "$*" = 'mod download'; then
  test ! -e main.go && test ! -e greeting/greeting.go
  exit
fi
test -f main.go && test -f greeting/greeting.go && test -f text/ending.go || exit 6
test "$CGO_ENABLED $*" = '0 build -trimpath -ldflags=-s -o /out/function .' || exit 8
mkdir -p /out && cp /hello /out/function
"#;

/// Replaces pip: checks that it has the list and the dependency, without the sources.
const PIP: &str = r#"#!/busybox sh
test "$*" = 'install --no-cache-dir --root-user-action=ignore -r requirements.txt' || exit 8
test -f requirements.txt && test -f greeting-1.0-py3-none-any.whl && test ! -e main.py
"#;

/// Replaces Python: checks that the standard library is compiled before anything is copied, and the sources after that. Then checks
/// that all sources are there, without the tests, and runs an example program.
const PYTHON: &str = r#"#!/busybox sh
case "$*" in
  -c*compileall*stdlib*) test ! -e /app/requirements.txt && exec touch /stdlib.pyc; exit 8 ;;
  '-m compileall -q .') test -f text/ending.py && exec touch /sources.pyc; exit 7 ;;
esac
test -f /stdlib.pyc && test -f /sources.pyc || exit 6
test "$*" = main.py && test -f main.py && test -f text/ending.py && test ! -e test_main.py || exit 9
exec /hello
"#;

/// The name of a program, and its text.
type Script<'a> = (&'a str, &'a str);

/// Builds an image with a shell and these scripts as programs, under the name of the base image of a template.
async fn base_image(sandbox: &Sandbox, from: &str, base: &str, programs: &[Script<'_>]) {
    let engine = Engine::suite();
    let shell = engine.shell_image(sandbox.dir()).await;
    let dir = sandbox.dir().join("base").join(base.replace(':', "-"));
    std::fs::create_dir_all(dir.join("bin")).expect("make a directory");
    std::fs::copy(example("hello"), dir.join("hello")).expect("copy an example");
    let dockerfile = format!(
        "FROM {from}\n\
         COPY --from={shell} /busybox /busybox\n\
         RUN [\"/busybox\", \"mkdir\", \"-p\", \"/bin\"]\n\
         RUN [\"/busybox\", \"--install\", \"-s\", \"/bin\"]\n\
         ENV PATH=/usr/bin:/bin:$PATH\n\
         COPY hello /hello\n\
         COPY certificates /etc/ssl/certs/ca-certificates.crt\n\
         COPY bin /bin/\n"
    );
    std::fs::write(dir.join("certificates"), "roots").expect("write a file");
    std::fs::write(dir.join("Dockerfile"), dockerfile).expect("write a file");
    for (name, script) in programs {
        let path = dir.join("bin").join(name);
        std::fs::write(&path, script).expect("write a file");
        let all = Permissions::from_mode(0o755);
        std::fs::set_permissions(&path, all).expect("make it a program");
    }
    let dir = dir.to_str().expect("temporary directories are UTF-8");
    engine.docker(&["build", "--tag", base, dir]).await;
}

/// Builds the base image of the Node.js template, with this machine's Node.js and npm.
async fn node_image(sandbox: &Sandbox) {
    let engine = Engine::suite();
    let paths = std::env::var("PATH").expect("PATH is set");
    let npm = std::env::split_paths(&paths).find_map(|dir| dir.join("npm").canonicalize().ok());
    let npm = npm.expect("npm is installed");
    let package = npm.ancestors().nth(2).and_then(Path::to_str);
    let parts = [package.expect("npm is in a package")];
    let files = "hearth-test-node:latest";
    engine
        .program_image(sandbox.dir(), "node", &parts, files)
        .await;
    let npm = format!("#!/busybox sh\nexec node {} \"$@\"\n", npm.display());
    base_image(sandbox, files, "node:26-alpine", &[("npm", &npm)]).await;
}

/// Adds a local package to the step that installs the dependencies, as the README says.
fn copy_for_installation(user: &User, package: &str) {
    let path = user.dir.join("greet/hearth.toml");
    let manifest = std::fs::read_to_string(&path).expect("read a file");
    let edited = manifest.replacen("copy = [", &format!("copy = [{package:?}, "), 1);
    std::fs::write(path, edited).expect("write a file");
}

/// The digests of the layers of an image.
async fn layers(engine: &Engine, image: &Value) -> Vec<String> {
    let image = image.as_str().expect("it names its image");
    let inspected = ["image", "inspect", "--format", "{{json .RootFS.Layers}}"];
    let layers = engine.docker(&[&inspected[..], &[image]].concat()).await;
    serde_json::from_str(&layers).expect("the engine prints JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn new_function_runs_from_image_and_updates() {
    let engine = Engine::suite();
    let builder = Sandbox::builder().nodes(1).embedded();
    let sandbox = builder.engine(engine.clone()).start().await;
    node_image(&sandbox).await;
    let user = User::new(&sandbox, &sandbox.node(0)).with("DOCKER_HOST", engine.host());
    dependencies::create(&user, "node").await;
    copy_for_installation(&user, "greeting");

    let image = user.stdout("greet", "build").await;
    let image = image.trim_end();
    let (name, tag) = image.rsplit_once(':').expect("it has a tag");
    assert_eq!((name, tag.len()), ("hearth/greet", 12));
    let answer = user.stdout("greet", "up").await;
    assert_eq!(answer, "{\"hello\":\"Dear Ada!\"}\n");
    let record = sandbox.stored("greet").await;
    assert_eq!(record["type"], "container");
    let deployed = layers(&engine, &record["provider"]["image"]).await;
    assert_eq!(deployed, layers(&engine, &image.into()).await);
    assert_eq!(sandbox.containers_of("greet").await.len(), 1);
    // Even without the manifest, the built image runs the program as an unprivileged user.
    let inspected = [
        "image",
        "inspect",
        "--format",
        "{{.Config.User}} {{.Config.Cmd}}",
        image,
    ];
    assert_eq!(
        engine.docker(&inspected).await.trim_end(),
        "65532:65532 [node main.js]"
    );

    user.edit("greet/server.js", "hello", "welcome");
    let answer = user.stdout("", "up greet").await;
    assert_eq!(answer, "{\"welcome\":\"Dear Ada!\"}\n");
    let changed = sandbox.stored("greet").await;
    assert_ne!(changed["provider"]["image"], image);
    assert_ne!(changed["provider"]["digest"], record["provider"]["digest"]);
    // Only the last layer, with the sources, is new: the dependencies were not installed again.
    let old = layers(&engine, &record["provider"]["image"]).await;
    let new = layers(&engine, &changed["provider"]["image"]).await;
    assert_eq!(old.len(), new.len());
    assert_eq!(old[..old.len() - 1], new[..new.len() - 1]);

    user.edit("greet/hearth.toml", "npm install", "exit 1; npm install");
    let broken = user.hearth("greet", "up").await;
    assert_eq!(broken.status.code(), Some(1), "{}", printed(&broken));
    assert!(
        printed(&broken).contains("` failed: exit status: 1"),
        "{}",
        printed(&broken)
    );
    let stored = sandbox.stored("greet").await;
    assert_eq!(stored["provider"], changed["provider"], "the old one stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_images_contain_dependencies_and_all_sources() {
    let engine = Engine::suite();
    let builder = Sandbox::builder().nodes(1).embedded();
    let sandbox = builder.engine(engine.clone()).start().await;
    let shell = engine.shell_image(sandbox.dir()).await;
    let user = User::new(&sandbox, &sandbox.node(0)).with("DOCKER_HOST", engine.host());
    let cases: [(&str, &str, &[Script<'_>]); 3] = [
        (
            "rust",
            "rust:1-alpine",
            &[("cargo", CARGO), ("apk", "#!/busybox sh\n")],
        ),
        ("go", "golang:1-alpine", &[("go", GO)]),
        (
            "python",
            "python:3.14-alpine",
            &[("pip", PIP), ("python3", PYTHON)],
        ),
    ];
    for (language, base, programs) in cases {
        base_image(&sandbox, shell, base, programs).await;
        dependencies::create(&user, language).await;
        if language == "python" {
            copy_for_installation(&user, "greeting-1.0-py3-none-any.whl");
        }
        let up = "up greet --payload {\"name\":\"Ada\"}";
        let answer = user.stdout("", up).await;
        assert!(answer.contains("\"hello\":\"Ada\""), "{answer}");
        let image = &sandbox.stored("greet").await["provider"]["image"];
        // Images of compiled functions have one layer.
        let count = layers(&engine, image).await.len();
        assert_eq!(
            count == 1,
            language != "python",
            "{language}: {count} layers"
        );
        if language != "python" {
            check_certificates_and_tmp(&sandbox, shell, image).await;
        }
        let greet = user.dir.join("greet");
        std::fs::remove_dir_all(greet).expect("remove a directory");
    }
}

/// Copies the root certificates to `/tmp`, as the user of the image.
async fn check_certificates_and_tmp(sandbox: &Sandbox, shell: &str, image: &Value) {
    let dir = tempfile::tempdir_in(sandbox.dir()).expect("make a directory");
    let image = image.as_str().expect("it is text");
    let dockerfile = format!(
        "FROM {image}\n\
         COPY --from={shell} /busybox /busybox\n\
         RUN [\"/busybox\", \"cp\", \"/etc/ssl/certs/ca-certificates.crt\", \"/tmp/copy\"]\n"
    );
    std::fs::write(dir.path().join("Dockerfile"), dockerfile).expect("write a file");
    let context = dir.path().to_string_lossy();
    Engine::suite().docker(&["build", &context]).await;
}
