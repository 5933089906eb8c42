//! What widely used images need, and their Compose files do not say.

use super::credentials::{has_word, words};

#[derive(Debug)]
pub(super) struct KnownImage {
    /// The last parts of the repositories' names.
    names: &'static str,
    /// The first port accepts connections once the service is ready.
    pub(super) ports: &'static [u16],
    pub(super) memory_mb: u32,
    /// The directory with the data of the official image, or an empty string.
    data: &'static str,
    /// Whether this is a database, cache or broker, which must stay private.
    pub(super) is_database: bool,
}

pub(super) const MEMORY_MB: u32 = 512;

const POSTGRES_DATA: &str = "/var/lib/postgresql/data";

const fn database(
    names: &'static str,
    ports: &'static [u16],
    memory_mb: u32,
    data: &'static str,
) -> KnownImage {
    KnownImage {
        names,
        ports,
        memory_mb,
        data,
        is_database: true,
    }
}

const fn server(names: &'static str, ports: &'static [u16], memory_mb: u32) -> KnownImage {
    KnownImage {
        names,
        ports,
        memory_mb,
        data: "",
        is_database: false,
    }
}

#[rustfmt::skip]
static IMAGES: &[KnownImage] = &[
    database("postgres postgis pgvector timescaledb pgautoupgrade", &[5432], 512, POSTGRES_DATA),
    database("postgresql timescaledb-ha paradedb", &[5432], 512, ""),
    database("mariadb", &[3306], 512, "/var/lib/mysql"),
    database("mysql mysql-server percona percona-server", &[3306], 1024, "/var/lib/mysql"),
    database("mssql/server azure-sql-edge", &[1433], 3072, "/var/opt/mssql"),
    database("mongo mongodb mongodb-community-server", &[27017], 1024, "/data/db"),
    database("redis valkey keydb dragonfly redis-stack redis-stack-server redismod", &[6379], 512, "/data"),
    database("memcached", &[11211], 512, ""),
    database("rabbitmq", &[5672, 15672], 512, "/var/lib/rabbitmq"),
    database("nats", &[4222, 8222], 256, ""),
    database("kafka cp-kafka redpanda", &[9092], 2048, ""),
    database("zookeeper cp-zookeeper", &[2181], 1024, ""),
    database("etcd", &[2379], 512, ""),
    database("elasticsearch opensearch", &[9200], 2048, ""),
    database("solr", &[8983], 1024, "/var/solr"),
    database("meilisearch", &[7700], 1024, "/meili_data"),
    database("typesense", &[8108], 512, ""),
    database("qdrant", &[6333, 6334], 1024, ""),
    database("clickhouse clickhouse-server", &[8123, 9000], 2048, "/var/lib/clickhouse"),
    database("influxdb", &[8086], 1024, ""),
    database("couchdb", &[5984], 512, "/opt/couchdb/data"),
    database("cassandra scylla", &[9042], 4096, ""),
    database("neo4j", &[7687, 7474], 2048, "/data"),
    database("minio", &[9000, 9001], 1024, ""),
    server("nginx httpd caddy wordpress phpmyadmin pgadmin4", &[80], 512),
    server("nextcloud", &[80], 1024),
    server("adminer nginx-unprivileged", &[8080], 512),
    server("gitea forgejo grafana gotenberg", &[3000], 512),
    server("ghost", &[2368], 512),
    server("prometheus", &[9090], 512),
    server("mailhog mailpit", &[8025, 1025], 256),
    server("keycloak", &[8080], 1536),
    server("kibana opensearch-dashboards", &[5601], 1536),
    server("logstash", &[9600, 5044], 1536),
    server("tika", &[9998], 1024),
];

/// The `VOLUME`s of images that hold nothing worth keeping, by the last part of the repository's name.
const SCRATCH_VOLUMES: [(&str, &str); 4] = [
    // Only the configuration servers of a sharded cluster use it.
    ("mongo mongodb-community-server", "/data/configdb"),
    ("neo4j", "/logs"),
    ("zookeeper", "/logs"),
    ("phpmyadmin", "/sessions"),
];

/// Ports of mail, SSH, DNS and other protocols that a domain cannot serve.
const NOT_HTTP: [u16; 22] = [
    21, 22, 23, 25, 53, 110, 143, 222, 389, 465, 587, 636, 993, 995, 1025, 1883, 1935, 2222, 3478,
    5222, 8883, 25565,
];

/// Images that give access to the application's data or internals, often without a login.
const SIDE_IMAGES: &str = "adminer phpmyadmin pgadmin pgadmin4 pgweb cloudbeaver mongo-express redisinsight redis-commander kibana \
    opensearch-dashboards kafka-ui kafdrop mailhog mailpit maildev mailcatcher smtp4dev flower bull-board dozzle portainer-ce \
    prometheus alertmanager cadvisor jaeger zipkin";
const SIDE_WORDS: &str = "admin dashboard console exporter metrics debug db database store cache";

/// Ports of debuggers and live reloading.
const DEBUG_PORTS: [u16; 5] = [2345, 5005, 9229, 9230, 35729];

/// Splits `registry/name:tag@digest` into repository and tag.
fn split(image: &str) -> (&str, &str) {
    let image = image.split('@').next().unwrap_or_default();
    let tagged = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.unwrap_or((image, "latest"))
}

impl KnownImage {
    pub(super) fn find(image: &str) -> Option<&'static Self> {
        let (repository, tag) = split(image);
        let repository = format!("/{repository}");
        let known = IMAGES.iter().find(|known| {
            let mut names = known.names.split(' ');
            names.any(|name| repository.ends_with(&format!("/{name}")))
        });
        // The FastCGI variants of PHP applications have no web server.
        known.filter(|_| !tag.contains("fpm"))
    }

    /// Whether a command starts the image's server, rather than a client or a backup script.
    pub(super) fn is_started_by(&self, command: &str) -> bool {
        let is_server = |word: &str| {
            let program = word.rsplit('/').next().unwrap_or_default();
            let name = program.trim_end_matches("-server");
            has_word(self.names, name)
                || has_word("server start start-dev mysqld mariadbd mongod", name)
        };
        command.is_empty()
            || command.starts_with('-')
            || (!runs_client(command) && command.split_whitespace().any(is_server))
    }

    /// The directory that the image declares as a volume.
    pub(super) fn data_path(&self, image: &str) -> Option<&'static str> {
        let (repository, tag) = split(image);
        if self.data.is_empty() || repository.contains("bitnami") {
            return None;
        }
        // PostgreSQL 18 moved the volume up by one directory.
        let version = tag.rsplit("pg").next().unwrap_or_default();
        let major = version.split(|c: char| !c.is_ascii_digit()).next();
        let is_older = major
            .and_then(|major| major.parse::<u32>().ok())
            .is_some_and(|major| major < 18);
        Some(if self.data == POSTGRES_DATA && !is_older {
            "/var/lib/postgresql"
        } else {
            self.data
        })
    }
}

fn runs_client(command: &str) -> bool {
    let clients = ["-cli", "dump", "psql", "mysql ", "mongosh"];
    clients.iter().any(|name| command.contains(name))
}

/// The `VOLUME`s of an image that may be discarded. A database's client, such as a backup script, leaves its data directory
/// unused.
pub(super) fn scratch_volumes(image: &str, command: &str) -> impl Iterator<Item = &'static str> {
    let (repository, _) = split(image);
    let program = repository.rsplit('/').next().unwrap_or_default();
    let listed = SCRATCH_VOLUMES
        .into_iter()
        .filter(move |(names, _)| has_word(names, program));
    let may_run_server = ["entrypoint", "-server", " & "]
        .iter()
        .any(|text| command.contains(text));
    let unused = KnownImage::find(image).filter(|_| runs_client(command) && !may_run_server);
    let unused = unused.and_then(|known| known.data_path(image));
    listed.map(|(_, path)| path).chain(unused)
}

/// Whether a service is a tool beside the application, such as a database's admin page or a mail catcher.
pub(super) fn is_side_service(name: &str, image: &str) -> bool {
    let (repository, _) = split(image);
    let program = repository.rsplit('/').next().unwrap_or_default();
    has_word(SIDE_IMAGES, program)
        || words(name)
            .chain(words(program))
            .any(|word| has_word(SIDE_WORDS, word) || has_word(SIDE_IMAGES, word))
}

/// Whether only databases use this port. Web servers also use those from 8000 to 9000.
pub(super) fn is_database_port(port: u16) -> bool {
    !(8000..=9001).contains(&port)
        && IMAGES
            .iter()
            .any(|known| known.is_database && known.ports.contains(&port))
}

pub(super) fn is_debug_port(port: u16) -> bool {
    DEBUG_PORTS.contains(&port)
}

pub(super) fn is_tls_port(port: u16) -> bool {
    matches!(port, 443 | 8443 | 9443)
}

pub(super) fn may_be_http_port(port: u16) -> bool {
    !NOT_HTTP.contains(&port) && !is_tls_port(port)
}
