//! Commands report no success that a store's incomplete response only suggests.

use std::io::{BufRead, BufReader, Write};

use crate::faults::{listen, mock};
use crate::shell::Shell;

#[test]
fn a_download_must_have_the_size_of_its_object() {
    let shell = Shell::new(None);
    let address = listen(|stream| {
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).unwrap() > 0 {}
        let rest = match head.split([' ', '?']).take(2).collect::<Vec<_>>()[..] {
            ["HEAD", _] => "content-length: 10\r\n\r\n",
            ["GET", "/bucket/whole"] => "\r\n0123456789",
            ["GET", "/bucket/cut"] => "\r\n01234",
            ["GET", "/bucket/chunks"] => {
                "transfer-encoding: chunked\r\n\r\n5\r\n01234\r\n0\r\n\r\n"
            }
            ["GET", "/bucket/short"] => "content-length: 5\r\n\r\n01234",
            _ => "content-length: 0\r\n\r\n",
        };
        let etag = "etag: \"0123456789abcdef0123456789abcdef-2\"";
        _ = write!(&stream, "HTTP/1.1 200 OK\r\n{etag}\r\nconnection: close\r\n{rest}");
    });
    shell.ok(&format!("basalt alias set m http://{address} key secret --api s3v4"));
    assert_eq!(shell.ok("basalt cat m/bucket/whole"), "0123456789");
    for command in [
        "cat m/bucket/cut >/dev/null",
        "cp m/bucket/cut out",
        "mv m/bucket/cut out",
        "cat m/bucket/chunks >/dev/null",
        "mv m/bucket/chunks out",
        "mv m/bucket/short out",
    ] {
        shell.fails(&format!("basalt {command}"), 1, "5 of 10 bytes");
        assert!(!shell.path("out").exists());
    }
}

#[test]
fn a_dry_run_sends_no_command_to_a_server_that_might_execute_it() {
    let shell = Shell::new(None);
    let heads =
        mock(&shell, |_| (200, r#"{"servers":[{"endpoint":"a","state":"online"}]}"#.into()));
    assert_eq!(shell.ok("basalt admin service stop m --dry-run"), "`m` is ready to stop.\n");
    assert!(heads.lock().unwrap().iter().all(|head| head.starts_with("GET ")));
}

#[test]
fn a_dry_run_fails_if_a_node_does_not_respond() {
    let shell = Shell::new(None);
    mock(&shell, |_| (200, r#"{"servers":[{"endpoint":"a","state":"offline"}]}"#.into()));
    shell.fails("basalt admin service restart m --dry-run", 1, "a: the node is offline");
}
