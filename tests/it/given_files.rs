//! Tests of `config check` on settings files with users' mistakes. The files are not part of the repository.

use crate::program::run;
use std::path::Path;

/// Each case has the files to check, the expected exit code, and phrases that the output must contain.
const CASES: [(&[&str], i32, &[&str]); 14] = [
    (&["cluster-ok.yaml"], 0, &["cluster.yaml"]),
    (&["cluster-bom.yaml"], 0, &["cluster.yaml"]),
    (&["cluster-number-quoted.yaml"], 0, &["cluster.yaml"]),
    (&["cluster-known-key-empty.yaml"], 0, &["cluster.yaml"]),
    (&["cluster-residency-empty.yaml"], 1, &["scopes.warm/eu.residency: is empty"]),
    (&["cluster-residency-set.yaml"], 1, &["list only eu-west-1"]),
    (&["cluster-tab.yaml"], 1, &["line 6", "tab"]),
    (&["cluster-from-show-o-yaml.yaml"], 0, &["cluster.yaml"]),
    (&["node-log-warning.yaml"], 0, &["node.yaml"]),
    (&["site-node.yaml"], 0, &["node.yaml"]),
    (&["worker-control-url.yaml"], 0, &["worker.yaml"]),
    (&["worker-symbol-lower.yaml"], 0, &["worker.yaml"]),
    (&["worker-refused-symbol.yaml"], 0, &["worker.yaml"]),
    (
        &["pair/cluster.yaml", "pair/data_sources.yaml"],
        0,
        &[
            "primary_region: us-west-2 is overridden by scopes.cold/global.primary: us-east-1",
            "unhealthy_timeout: 30s is overridden by limits.detection: 1m",
            "error_rate_threshold: 0.2 is overridden by limits.error_rate_max: 0.05",
        ],
    ),
];

#[test]
#[ignore = "needs external files: settings in CRYPTORUN_INPUTS"]
fn user_settings_files_get_the_expected_check_results() {
    let root = std::env::var_os("CRYPTORUN_INPUTS").expect("CRYPTORUN_INPUTS names a folder");
    let folder = Path::new(&root).join("config");
    for (files, code, words) in CASES {
        let paths: Vec<String> =
            files.iter().map(|file| folder.join(file).display().to_string()).collect();
        let mut line = vec!["config", "check"];
        line.extend(paths.iter().map(String::as_str));
        let output = run(&line);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert_eq!(output.code, code, "{files:?}: {text}");
        for word in words {
            assert!(text.contains(word), "{files:?}: '{word}' is not in {text}");
        }
    }
}
