//! A console in the browser: the cluster at a glance, keys with their history, locks, leases and users.
//!
//! It runs on the user's machine and is a client like any other: it opens no port on a server, and can do what the user
//! can. Pages are rendered here; the browser only shows them, and replaces the parts that a page's stream sends anew.
//!
//! ```text
//!   guard      lets in only the browser of the user who started it
//!   cluster    the members, and charts of what they do
//!   keys       keys by folder and as a list; a key with its history; changes of keys
//!   claims     leases, and the locks and elections built on them
//!   jobs       scheduled jobs with their last runs
//!   access     users and roles, and which keys the user may read
//!   search     substrings of names
//!   failure    errors, written for a page
//!   page       the layout, and the links between pages
//!   app        the state that all pages share
//!   observer   polls the members
//!   live       streams of parts of a page, each with bounded memory
//! ```
//!
//! Whatever a key or a value contains, it reaches a page as text: templates escape it, and the browser runs nothing that
//! is not a file of the console.

mod access;
mod app;
mod claims;
mod clock;
mod cluster;
mod failure;
mod guard;
mod jobs;
mod keys;
mod live;
mod message_types;
mod observer;
mod page;
mod search;

use std::future::Future;
use std::io;
use std::net::Ipv4Addr;

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response_with_state};
use tokio::net::TcpListener;

use app::App;
pub use app::Settings;
use guard::Guard;
pub use message_types::{MessageTypes, MessageTypesError};

/// A console that has its port and is ready to serve.
#[derive(Debug)]
pub struct Console {
    listener: TcpListener,
    guard: Guard,
    app: App,
}

impl Console {
    /// Takes a port on loopback; 0 chooses a free one. Must be called within a runtime.
    ///
    /// # Errors
    /// If the port is taken, or the system has no random numbers for the secret.
    pub async fn open(port: u16, settings: Settings) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let guard = Guard::new(listener.local_addr()?.port())?;
        let app = App::start(settings);
        Ok(Self { listener, guard, app })
    }

    /// The URL to open in the browser. It contains the secret that grants access, so never pass it to another process as
    /// an argument: every user of the machine can read those.
    #[must_use]
    pub fn address(&self) -> String {
        self.guard.address()
    }

    /// Serves until `shutdown` is ready. Streams that are still open are aborted. Fails if the listener fails.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        let pages = Router::new()
            .merge(page::routes())
            .merge(cluster::routes())
            .merge(keys::routes())
            .merge(claims::routes())
            .merge(jobs::routes())
            .merge(access::routes())
            .layer(map_response_with_state(self.app.clone(), failure::error_as_page))
            .with_state(self.app);
        // The guard removes the secret from the path, so it has to run before a route is chosen.
        let router = Router::new().fallback_service(pages).layer(from_fn_with_state(self.guard, guard::admit));
        tokio::select! {
            ended = axum::serve(self.listener, router) => ended,
            () = shutdown => Ok(()),
        }
    }
}
