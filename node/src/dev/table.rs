//! The table of nodes that `hearth dev --nodes` prints.

use std::net::SocketAddr;

use super::print_line;

/// The URLs of a node's functions, events and config APIs.
pub(super) type Urls = [String; 3];

pub(super) fn urls(schemes: [&str; 3], addresses: [SocketAddr; 3]) -> Urls {
    std::array::from_fn(|api| format!("{}://{}", schemes[api], addresses[api]))
}

/// Prints each node's name, process ID and URLs, and then the URL of the first node's console.
pub(super) fn print_nodes(nodes: &[(String, u32, Urls)]) {
    let mut rows = vec![["NODE", "PID", "FUNCTIONS", "EVENTS", "CONFIG"].map(str::to_owned)];
    for (name, process_id, [functions, events, config]) in nodes.iter().cloned() {
        rows.push([name, process_id.to_string(), functions, events, config]);
    }
    print_line("");
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| {
            let width = rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
            format!("{cell:width$}")
        });
        print_line(cells.collect::<Vec<_>>().join("  ").trim_end());
    }
    if let Some((_, _, [_, _, config])) = nodes.first() {
        print_line(&format!("\nconsole: {config}/console/"));
    }
}
