// Tests the functions that `docs/guides/rust.md` shows. Each runs in a child process and a namespace of its own, so that
// the test can read what it prints and send it a signal. `tests/integration/repository/doc_examples.rs` starts the cluster.

/// Runs all examples, or in a child process the one that it was started for.
fn run_examples(examples: &[(&str, fn())]) {
    let only = std::env::var(guide::EXAMPLE).ok();
    for (name, run) in examples {
        if only.as_deref().is_none_or(|only| only == *name) {
            eprintln!("running {name}");
            run();
        }
    }
}

/// Runs a function of the guide, and checks it with the scenario of its name.
fn check<E: std::fmt::Debug>(example: impl AsyncFnOnce(&d_engine_client::Client) -> Result<(), E>) {
    let name = std::any::type_name_of_val(&example).rsplit("::").next().expect("a name");
    let inherited = std::env::var(guide::NAMESPACE).ok();
    let namespace = inherited.clone().unwrap_or_else(|| format!("guide/{}/", fastrand::u64(..)));
    let endpoints = std::env::var("D_ENGINE_ENDPOINTS").expect("a server: `scripts/xtask test rustdoc` starts one");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let builder = d_engine_client::Client::builder().endpoints(endpoints.split(',')).call_timeout(guide::TIMEOUT);
        let built = builder.connect().await.expect("a server");
        let client = built.namespace(namespace.clone());
        match inherited {
            Some(_) => example(&client).await.expect("the example succeeds"),
            None => guide::scenario(name, &client, &namespace).await.expect("the scenario succeeds"),
        }
        // An example that closes its client has closed only the namespace.
        built.close().await;
    });
}

mod guide {
    use std::io::{BufRead, BufReader};
    use std::process::{Child, Command, Stdio};
    use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
    use std::time::Duration;

    use d_engine_client::{Client, Error};

    /// The variables that are set in the child process.
    pub const EXAMPLE: &str = "D_ENGINE_GUIDE_EXAMPLE";
    pub const NAMESPACE: &str = "D_ENGINE_GUIDE_NAMESPACE";
    pub const TIMEOUT: Duration = Duration::from_secs(60);

    pub async fn scenario(name: &str, client: &Client, namespace: &str) -> Result<(), Error> {
        let start = || Example::start(name, namespace);
        match name {
            "list_users" => assert_eq!(start().output(), ["admin", r#"b"users/ada" = b"admin""#]),
            "show_history" => {
                client.put("config/workers", "4").await?;
                client.delete("config/workers").await?;
                let example = start();
                example.prints("None by None at None");
                example.prints(r#"Some(b"4") by None at None"#);
                example.prints("complete after revision ");
            }
            "append_note" => {
                for example in [start(), start()] {
                    example.output();
                }
                assert_eq!(client.get("notes").await?.into_value(), Some("the first line\none more line\n".into()));
            }
            "edit_page" => {
                assert!(start().output().is_empty());
                assert_eq!(client.get("page").await?.into_value(), Some("final".into()));
            }
            "claim_job" => {
                assert_eq!(start().output(), ["claimed: true", "attempt 1"]);
                assert_eq!(start().output(), ["claimed: false", "attempt 2"]);
            }
            "follow_users" => {
                client.put("users/ada", "admin").await?;
                let example = start();
                example.prints("1 users");
                client.put("users/bob", "guest").await?;
                example.prints(r#"put b"users/bob""#);
                client.delete("users/ada").await?;
                example.prints(r#"delete b"users/ada""#);
            }
            "follow_colour" => {
                let example = start();
                example.prints("the colour is grey");
                client.put("settings/colour", "blue").await?;
                example.prints("the colour is blue");
            }
            "serve" => {
                assert_eq!(start().output(), ["10.0.0.1:8080"]);
                assert_eq!(client.get("services/web/node1").await?.into_value(), None);
            }
            "write_report" => {
                let example = start();
                example.prints("working with fencing token ");
                assert_eq!(example.output(), ["written: true"]);
            }
            "run_replica" => {
                let example = start();
                example.prints("round 1, with fencing token ");
                let kill = format!("kill -TERM {}", example.child.id());
                assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success());
                example.output();
                assert!(client.election("scheduler").leader().await?.is_none(), "the leader has not resigned");
            }
            "send_report" => {
                start().output();
                assert_eq!(client.jobs("report").await?["report"].status, d_engine_client::RunStatus::Succeeded);
            }
            "finish_job" => assert_eq!(start().output(), ["written"]),
            _ => panic!("client-rust/tests/support/guide.rs has no scenario for {name}"),
        }
        Ok(())
    }

    /// This test again, as the process that runs the example. Dropping it kills the process.
    struct Example {
        child: Child,
        lines: Receiver<String>,
    }

    impl Example {
        fn start(name: &str, namespace: &str) -> Self {
            let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
            command.env(EXAMPLE, name).env(NAMESPACE, namespace);
            let mut child = command.stdout(Stdio::piped()).spawn().expect("a process");
            let (output, (sender, lines)) = (BufReader::new(child.stdout.take().expect("a pipe")), channel());
            std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
            Self { child, lines }
        }

        /// Waits for the next line, which must begin with `expected`.
        fn prints(&self, expected: &str) {
            let line = self.lines.recv_timeout(TIMEOUT);
            assert!(line.as_ref().is_ok_and(|line| line.starts_with(expected)), "{line:?} instead of {expected:?}");
        }

        /// Waits until the example has succeeded, and returns its remaining lines.
        fn output(mut self) -> Vec<String> {
            let (start, mut lines) = (std::time::Instant::now(), Vec::new());
            loop {
                match self.lines.recv_timeout(TIMEOUT.saturating_sub(start.elapsed())) {
                    Ok(line) => lines.push(line),
                    Err(RecvTimeoutError::Disconnected) => break,
                    Err(RecvTimeoutError::Timeout) => panic!("the example does not end: {lines:?}"),
                }
            }
            assert!(self.child.wait().expect("an exit status").success(), "the example has failed: {lines:?}");
            lines
        }
    }

    impl Drop for Example {
        fn drop(&mut self) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}
