//! `hearth init` with a Compose file. The `manifest` crate tests the conversion itself.

use tempfile::TempDir;

use super::*;
use crate::testing::run_line;

/// A project in a directory named `shop`. The first file is `compose.yaml`.
struct Sample(TempDir);

impl Sample {
    fn new(compose: &str, others: &[(&str, &str)]) -> Self {
        let sample = Self(tempfile::tempdir().unwrap());
        for (name, content) in [("compose.yaml", compose)].iter().chain(others) {
            let path = sample.dir().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        sample
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("shop")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir().join(name)).unwrap()
    }

    fn init(&self, flags: &str) -> crate::testing::Outcome {
        run_line(&format!("init {flags} {}", self.dir().display()), "", false)
    }
}

#[test]
fn no_password_is_written_or_printed() {
    let compose = r#"
services:
  app:
    build: { context: ., args: { NPM_TOKEN: hunter21, MODE: production } }
    env_file: app.env
    command: [run, --db-password, hunter22, hunter23, "--api-key=hunter 24"]
    environment:
      DB_URL: mysql://root:hunter23@db/a
      SMTP_PASS: ${MAIL:-hunter25}
      OTHER: ${FROM_FILE_TOKEN}
      MISSING: ${MAILGUN_API_KEY}
    volumes: ["./conf:/etc/app:ro", "./.env:/app/.env"]
    secrets: [tls]
  db:
    image: mariadb
    environment: { MARIADB_ROOT_PASSWORD: hunter23 }
    healthcheck: { test: [CMD, mysqladmin, ping, -phunter23] }
secrets:
  tls: { file: tls.pem }
"#;
    let files = [
        ("Dockerfile", "FROM a\nCOPY . ."),
        (".env", "FROM_FILE_TOKEN=hunter26"),
        (
            "app.env",
            "JWT_SECRET=\"hunter27\"\nCACHE=redis://:hunter28@cache",
        ),
        ("tls.pem", "hunter29"),
        ("conf/app.ini", "password = hunter20"),
        ("conf/log.ini", "level = info\n# password = sample"),
    ];
    let sample = Sample::new(compose, &files);
    let outcome = sample.init("--compose");
    let manifest = sample.read(FILE);
    let everything = format!("{manifest}{}{}", outcome.out, outcome.err);
    assert!(!everything.contains("hunter"), "{everything}");
    assert_eq!(outcome.code, 1);
    for expected in [
        "mysql://root:${MARIADB_ROOT_PASSWORD|url}@db/a",
        "{ template = \"-p${MARIADB_ROOT_PASSWORD}\" }",
        "hearth secret set MARIADB_ROOT_PASSWORD --space shop  # the value of MARIADB_ROOT_PASSWORD at compose.yaml:16",
        "hearth secret set MAILGUN_API_KEY --space shop  # it has no value yet",
        "hearth secret set tls --space shop --file tls.pem",
        "compose.yaml:4: services.app.build: the argument NPM_TOKEN is left out",
        "conf/app.ini seems to contain a password",
        "files.\"/etc/app/log.ini\" = \"conf/log.ini\"",
    ] {
        assert!(
            everything.contains(expected),
            "{expected} is not in {everything}"
        );
    }
    assert!(!manifest.contains("\"/etc/app\"") && !manifest.contains("generate"));
    let ignored = sample.read(".dockerignore");
    for name in [
        ".env",
        "app.env",
        "tls.pem",
        "conf/app.ini",
        "compose.yaml",
        ".hearth",
        "hearth.toml",
    ] {
        assert!(
            ignored.lines().any(|line| line == name),
            "{name} is not in {ignored}"
        );
    }
}

#[test]
fn missing_features_name_file_service_and_key() {
    for (key, value) in [
        ("volumes", "[/var/run/docker.sock:/var/run/docker.sock]"),
        ("volumes", "[./missing.conf:/etc/a.conf]"),
        ("volumes", "['/:/host:ro']"),
        ("devices", "[/dev/dri]"),
        ("ports", "['2222:22']"),
        ("ports", "[53/udp]"),
        ("ports", "[7000-7010]"),
        ("privileged", "true"),
        ("network_mode", "host"),
        (
            "deploy",
            "{ resources: { reservations: { devices: [{ capabilities: [gpu] }] } } }",
        ),
    ] {
        let sample = Sample::new(
            &format!("services:\n  web:\n    image: a\n    {key}: {value}"),
            &[],
        );
        let outcome = sample.init("");
        let expected = format!("compose.yaml:4: services.web.{key}: ");
        assert!(
            outcome.code == 1 && outcome.err.contains(&expected),
            "{value}: {outcome:?}"
        );
        assert!(
            sample
                .read(FILE)
                .contains(&format!("# NOT CONVERTED: {expected}"))
        );
    }
}

#[test]
fn unfinished_conversion_is_not_deployed() {
    let compose =
        "services:\n  web: {image: a, networks: [front]}\n  store: {image: a, networks: [back]}\n";
    let sample = Sample::new(compose, &[]);
    assert_eq!(sample.init("").code, 1);
    let server = crate::testing::Server::new(&[("200 OK", &[], "{}")]);
    let outcome = server.run(&format!("up {}", sample.dir().display()));
    assert!(
        outcome.code == 64 && outcome.err.contains("NOT CONVERTED: compose.yaml:2"),
        "{outcome:?}"
    );
    let requests = server.requests();
    assert!(
        requests
            .iter()
            .all(|request| request.line.starts_with("GET ")),
        "{requests:?}"
    );
}

#[test]
fn bad_input_names_file_and_line_and_writes_nothing() {
    let aliases =
        (1..30).map(|level| format!("x-{level}: &a{level} [*a{0}, *a{0}, *a{0}]\n", level - 1));
    let bomb = format!("x-0: &a0 [a]\n{}", aliases.collect::<String>());
    let web = |rest: &str| format!("services:\n  web:\n    image: a\n    {rest}");
    for (compose, expected) in [
        (web("environment: { PASSWORD: \"hunter2 }"), "invalid YAML"),
        (
            web("image: b"),
            "compose.yaml:4: the key image appears twice",
        ),
        (
            web("enviroment: {}"),
            "compose.yaml:4: services.web.enviroment: unknown key; the nearest is \"environment\"",
        ),
        (
            web("ports: [70000]"),
            "compose.yaml:4: services.web.ports: the port is not valid",
        ),
        (
            web("extends: web"),
            "compose.yaml:4: services.web.extends: the references form a cycle",
        ),
        (
            web("depends_on: [db]"),
            "compose.yaml:4: services.web.depends_on: the service db does not exist",
        ),
        (
            web("env_file: a.env"),
            "compose.yaml:4: services.web.env_file: cannot read a.env",
        ),
        (
            web("secrets: [key]"),
            "compose.yaml:4: services.web.secrets: key is not defined",
        ),
        (
            web("user: ${NO_SUCH_USER:?}"),
            "compose.yaml:4: services.web.user: the required variable NO_SUCH_USER",
        ),
        (
            "include: [compose.yaml]".to_owned(),
            "compose.yaml:1: the references form a cycle",
        ),
        ("a: &a [*a]".to_owned(), "compose.yaml:1: "),
        ("[".repeat(100), "compose.yaml:1: "),
        (String::new(), "compose.yaml:1: the file is empty"),
        ("#".repeat(2 << 20), "compose.yaml: it is larger than"),
        (bomb, "once its aliases are expanded"),
    ] {
        let sample = Sample::new(&compose, &[]);
        let outcome = sample.init("");
        assert!(
            outcome.code == 64 && outcome.err.contains(expected),
            "{expected}: {outcome:?}"
        );
        assert!(!outcome.err.contains("hunter2") && !sample.dir().join(FILE).exists());
    }
}

#[test]
fn dockerfile_wins_without_the_flag_and_nothing_is_overwritten() {
    let compose =
        "services:\n  web: { build: ., configs: [site] }\nconfigs:\n  site: { content: a }";
    let sample = Sample::new(compose, &[("Dockerfile", "FROM a")]);
    assert!(sample.init("").err.contains("run `hearth init --compose`"));
    let manifest = sample.read(FILE);
    assert!(manifest.contains("[functions.shop]"));
    assert_eq!(sample.init("--compose").code, 64);
    assert_eq!(sample.read(FILE), manifest);

    fs::remove_file(sample.dir().join(FILE)).unwrap();
    assert_eq!(sample.init("--compose compose.yaml").code, 0);
    assert!(
        sample
            .read(FILE)
            .contains("files.\"/site\" = \"hearth-configs/site\"")
    );
    assert_eq!(sample.read("hearth-configs/site"), "a");
    fs::remove_file(sample.dir().join(FILE)).unwrap();
    assert!(sample.init("--compose").err.contains("site already exists"));
}

#[test]
fn profile_adds_its_services() {
    let compose = "services:\n  web: { image: a }\n  debug: { image: a, profiles: [debug] }";
    let outcome = Sample::new(compose, &[]).init("--profile debug");
    assert!(outcome.out.contains("web, debug"), "{outcome:?}");
}
