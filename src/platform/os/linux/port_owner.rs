//! Uses `/proc` to find the local process that listens on a port.

use std::fs;
use std::path::Path;

/// The state column of `/proc/net/tcp` for a listening socket.
const LISTENING: &str = "0A";

/// Describes the process that listens on `port`, such as `pid 4711 (cryptorun node --config n1.yaml)`. Returns `None`
/// if `/proc` does not show it, for example because another user owns it.
pub fn describe_port_owner(port: u16) -> Option<String> {
    let sockets: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .flat_map(|table| listening_inodes(&table, port))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    if sockets.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.filter_map(Result::ok);
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .find(|pid| owns_any_socket(*pid, &sockets))
        .map(|pid| format!("pid {pid} ({})", command_line(pid)))
}

/// Returns the inodes of the sockets that listen on `port` in a `/proc/net/tcp` table.
fn listening_inodes(table: &str, port: u16) -> Vec<String> {
    let port = format!("{port:04X}");
    let inode = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let (_, local_port) = columns.get(1)?.rsplit_once(':')?;
        (local_port == port && *columns.get(3)? == LISTENING)
            .then_some((*columns.get(9)?).to_owned())
    };
    table.lines().skip(1).filter_map(inode).collect()
}

fn owns_any_socket(pid: u32, sockets: &[String]) -> bool {
    let Ok(open) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    open.filter_map(Result::ok)
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .any(|target| sockets.iter().any(|socket| target == Path::new(socket)))
}

fn command_line(pid: u32) -> String {
    let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let text = String::from_utf8_lossy(&words).replace('\0', " ");
    match text.trim() {
        "" => "its command line cannot be read".to_owned(),
        // Strip control characters and truncate, so that any command line fits on one line of a message.
        shown => shown.chars().filter(|c| !c.is_control()).take(120).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_found_among_listening_sockets_only() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1CE8 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 34021 1 0000000000000000 100 0 0 10 0
   1: 0100007F:1CE8 0100007F:D431 01 00000000:00000000 00:00000000 00000000  1000        0 34999 1 0000000000000000 20 4 30 10 -1
   2: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 20000 1 0000000000000000 100 0 0 10 0
";
        assert_eq!(listening_inodes(table, 7400), ["34021"]);
        assert_eq!(listening_inodes(table, 7401), [""; 0]);
    }
}
