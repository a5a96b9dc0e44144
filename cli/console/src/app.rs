//! The state that all pages share.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use d_engine_client::{Client, Error};
use d_engine_proto::v1::{AccessMode, ShowAccessResponse};

use crate::live::Streams;
use crate::message_types::MessageTypes;
use crate::observer::Observer;

/// The configuration of a console.
#[derive(Debug)]
pub struct Settings {
    /// The client for everything that the console reads and writes.
    pub client: Client,
    /// The nodes that the client started from.
    pub endpoints: Vec<String>,
    /// Whether members are queried at these endpoints only, and not at the addresses that they advertise.
    pub only_endpoints: bool,
    /// The name of the user that the client authenticates as. It is shown unless the cluster reveals the name.
    pub user: Option<String>,
    /// Whether keys can be changed.
    pub writable: bool,
    /// The descriptors for decoding Protobuf values.
    pub message_types: MessageTypes,
}

/// The state of the console. Clones share it.
#[derive(Clone)]
pub(crate) struct App(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) client: Client,
    pub(crate) observer: Observer,
    pub(crate) streams: Streams,
    pub(crate) message_types: MessageTypes,
    configured_user: Option<String>,
    revealed_user: OnceLock<String>,
    pub(crate) writable: bool,
}

impl App {
    pub(crate) fn start(settings: Settings) -> Self {
        let Settings { client, endpoints, only_endpoints, user, writable, message_types } = settings;
        let app = Self(Arc::new(Inner {
            observer: Observer::start(client.clone(), endpoints, only_endpoints),
            client,
            streams: Streams::default(),
            message_types,
            configured_user: user,
            revealed_user: OnceLock::new(),
            writable,
        }));
        // Only to learn the user's name. If this fails, the page of users tries again.
        let background = app.clone();
        tokio::spawn(async move { background.access().await });
        app
    }

    /// Reads the users and roles that the console's user may see, and learns the user's name if it is not known yet.
    pub(crate) async fn access(&self) -> Result<ShowAccessResponse, Error> {
        let access = self.client.access(None).await?;
        // With a client certificate, only the server knows the user's name. It shows every user except root only their
        // own entry.
        if let (AccessMode::On, [only]) = (access.mode(), &access.users[..]) {
            self.revealed_user.get_or_init(|| only.name.clone());
        }
        Ok(access)
    }

    pub(crate) fn user(&self) -> Option<&String> {
        self.revealed_user.get().or(self.configured_user.as_ref())
    }
}

impl Deref for App {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App").field("writable", &self.writable).finish_non_exhaustive()
    }
}
