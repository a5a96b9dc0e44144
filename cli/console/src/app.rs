//! The state that all pages share.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use d_engine_client::Client;

use crate::Settings;
use crate::cluster::Observer;
use crate::keys::MessageTypes;
use crate::live::Streams;

/// The state of the console. Clones share it.
#[derive(Clone)]
pub(crate) struct App(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) client: Client,
    pub(crate) observer: Observer,
    pub(crate) streams: Streams,
    pub(crate) message_types: MessageTypes,
    /// The name of the user as it was configured, and as the cluster has revealed it.
    configured_user: Option<String>,
    pub(crate) revealed_user: OnceLock<String>,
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
        tokio::spawn(async move { crate::access::read(&background).await });
        app
    }

    /// The name of the user that the console acts as, if it is known.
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
