//! Runs the tutorial, and compares each command's output with what the page shows.

use std::fs;

use crate::shell::{REPOSITORY, Shell};

const MARK: &str = "--- next command";

/// Without the times and rates, which differ between runs.
fn stable(output: &str) -> Vec<&str> {
    let lines = output.lines().map(|line| match line.split_once(" UTC]") {
        Some((_, listed)) => listed,
        None if line.starts_with("Copied") => line.split(", in ").next().unwrap(),
        None => line,
    });
    lines.collect()
}

#[test]
fn each_command_prints_what_the_page_shows() {
    let mut shell = Shell::new(None);
    let page =
        fs::read_to_string(format!("{REPOSITORY}/docs/getting-started/tutorial.md")).unwrap();
    let page = page.replace("127.0.0.1:9000", &shell.cluster.addresses[0].to_string());
    assert!(page.contains("```sh\nbasalt server data\n```"));
    shell.cluster.replace_environment(&[("MINIO_BROWSER", "off")]);
    shell.cluster.start(&["data"]);

    let blocks = page.split("```console").skip(1).map(|block| block.split("\n```").next().unwrap());
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1)).map(|step| {
        let end = step.find("\nEOF").map_or(0, |at| at + 1);
        step.split_at(step[end..].find('\n').map_or(step.len(), |at| end + at))
    });
    let (commands, outputs): (Vec<&str>, Vec<&str>) = steps.unzip();
    let said =
        shell.ok(&format!("exec 2>&1; set +e\n{}", commands.join(&format!("\necho '{MARK}'\n"))));
    let said = Vec::from_iter(said.split(&format!("{MARK}\n")));
    assert!(said.len() == commands.len() && commands.len() > 10, "{said:?}");
    for ((command, shown), said) in commands.iter().zip(outputs).zip(said) {
        assert_eq!(stable(said), stable(shown.trim_start_matches('\n')), "{command}");
    }
}
