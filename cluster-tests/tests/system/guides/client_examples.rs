//! Runs the Python and JavaScript examples of the reference against a node, through a proxy that makes them retry.

use std::fmt::Write;

use super::{BEGIN, blocks, run};

/// The first example on the first page is the client module, which the other examples import.
const PAGES: [&str; 3] = [
    include_str!("../../../../docs/reference/http-clients.md"),
    include_str!("../../../../docs/reference/jobs.md"),
    include_str!("../../../../docs/reference/events.md"),
];

/// Starts a node, and a proxy that forwards every request but replaces every other response with 503.
/// The node therefore receives each request twice, as it does when work was stored but not confirmed.
const SETUP: &str = r#"export no_proxy=127.0.0.1
start hearth dev
hearth function register words --process --contract stdio -- wc -w
hearth subscription create order.placed words
cat > proxy.py <<'END'
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import cycle

fails = cycle([True, False])

class Proxy(BaseHTTPRequestHandler):
    def do_POST(self):
        _, port, path = self.path.split("/", 2)
        body = self.rfile.read(int(self.headers["content-length"]))
        node = HTTPConnection("127.0.0.1", int(port))
        node.request("POST", "/" + path, body, dict(self.headers))
        response = node.getresponse()
        print("forwarded", response.status, "idempotency-key" in self.headers, flush=True)
        self.send_response(503 if next(fails) else response.status)
        self.end_headers()
        self.wfile.write(response.read())

server = HTTPServer(("127.0.0.1", 8000), Proxy)
open("listening", "w").close()
server.serve_forever()
END
python3 proxy.py &
until [ -e listening ]; do sleep 0.1; done
"#;

/// Prints the outcome of the examples, and waits for the function's four runs: two calls, the job and the event.
const REPORT: &str = r#"echo "call result: $(cat example1.out)"
echo "job result: $(hearth execution wait "$(cat example2.out)")"
echo "jobs: $(hearth execution list | grep -c words)"
until [ "$(hearth calls words | tail -n +2 | wc -l)" -ge 4 ]; do sleep 0.1; done
"#;

/// The arguments of `post` in both languages, for a batch that reuses the key of an example with another payload.
const REJECTED_BATCH: &str = r#""http://127.0.0.1:3000/invoke/batch",
{"function_name": "words", "items": [{"idempotency_key": "KEY"}]}"#;

#[test]
fn python_examples_retry_with_idempotency_keys() {
    let batch = format!("from client import post\npost({REJECTED_BATCH})");
    check_examples("python", "python3", "py", &batch.replace("KEY", "order-8"));
}

#[test]
fn javascript_examples_retry_with_idempotency_keys() {
    let batch = format!("import {{ post }} from './client.mjs';\nawait post({REJECTED_BATCH})");
    check_examples("js", "node", "mjs", &batch.replace("KEY", "order-9"));
}

fn check_examples(language: &str, interpreter: &str, extension: &str, rejected_batch: &str) {
    let examples = PAGES
        .into_iter()
        .flat_map(blocks)
        .filter(|block| block.language == language);
    let mut script = format!("{BEGIN}{SETUP}");
    for (index, example) in examples.enumerate() {
        let name = if index == 0 {
            "client".to_owned()
        } else {
            format!("example{index}")
        };
        // The proxy reads the node's port from the first segment of the path.
        let code = example.text.replace("127.0.0.1:", "127.0.0.1:8000/");
        writeln!(
            script,
            "cat > {name}.{extension} <<'END'\n{code}END\n{interpreter} {name}.{extension} > {name}.out"
        )
        .expect("write to a String");
    }
    writeln!(
        script,
        "cat > batch.{extension} <<'END'\n{rejected_batch}\nEND\n{interpreter} batch.{extension} || echo 'batch failed'"
    )
    .expect("write to a String");
    script.push_str(REPORT);

    let output = run(&script);
    assert!(output.contains("Error: 207: "), "{output}");
    for (expected, count) in [
        ("forwarded 200 False", 2),
        ("forwarded 202 True", 4),
        ("call result: 2", 1),
        ("job result: 2", 1),
        ("jobs: 1", 1),
        ("batch failed", 1),
    ] {
        let found = output.lines().filter(|line| *line == expected).count();
        assert_eq!(found, count, "{expected}: {output}");
    }
}
