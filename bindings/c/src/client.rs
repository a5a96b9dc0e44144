//! Clients.

use std::ffi::{c_char, c_void};
use std::ops::Deref;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use ::d_engine_client::{Bytes, CancellationToken};
use d_engine_bridge::messages::{ClientOptions, Reply};
pub(crate) use d_engine_bridge::optional_millis as timeout;
use d_engine_bridge::{ClientCore, Core as _, ForkGuard, Request, Submission};
use d_engine_proto::v1::answer;

use crate::answer::{D_ENGINE_UNKNOWN, d_engine_answer};
use crate::code::D_ENGINE_DEADLINE_EXCEEDED;
use crate::ffi::{Fallible, deref, ffi_call, free, out_pointer, read_options, shared_size, text};
use crate::log::{Logger, d_engine_log};
use crate::trace;

/// A client for a d-engine cluster. It is thread-safe.
#[derive(Debug)]
pub struct d_engine_client(pub(crate) ForkGuard<Arc<Owner>>);

/// The state that a client shares with its handles and queues. Freeing the last of them closes the client and waits for
/// its releases, because the process may exit right afterwards.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) core: Arc<ClientCore>,
    logger: Logger,
}

impl Deref for Owner {
    type Target = ClientCore;

    fn deref(&self) -> &ClientCore {
        &self.core
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let _ = self.core.io_thread().run(self.core.close_within(Duration::ZERO));
        self.logger.end();
    }
}

/// Options of a client. Those that are null or zero are taken from the environment, or else take their defaults.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_client_options {
    /// sizeof(d_engine_client_options); 0 is rejected
    pub size: usize,
    /// The nodes for the initial connection, "host:port,host:port". One reachable node is enough. Default:
    /// D_ENGINE_ENDPOINTS, or else 127.0.0.1:9081.
    pub endpoints: *const c_char,
    /// The timeout of requests that have no timeout of their own. 0 means 5 seconds.
    pub call_timeout_ms: u64,
    /// The timeout of one connection attempt. 0 means 20 seconds.
    pub connect_timeout_ms: u64,
    /// The PEM file of the CA that issued the server certificates. Setting it enables TLS. Default: D_ENGINE_TLS_CA.
    pub tls_ca_file: *const c_char,
    /// The PEM file of the client certificate, for mutual TLS. Default: D_ENGINE_TLS_CERT.
    pub tls_cert_file: *const c_char,
    /// The PEM file of the client certificate's private key. Default: D_ENGINE_TLS_KEY.
    pub tls_key_file: *const c_char,
    /// The name expected in the server certificates. Default: D_ENGINE_TLS_SERVER_NAME, or else the server's host.
    pub tls_server_name: *const c_char,
    /// Default for reads: D_ENGINE_LINEARIZABLE, D_ENGINE_LEASE or D_ENGINE_EVENTUAL. 0 means the server's default.
    pub consistency: i32,
    /// Disables the session, which deduplicates retries. A write is then retried only if it was certainly not
    /// applied.
    pub without_session: bool,
    /// Whether reads are monotonic: they never return older state than the client has already seen, whichever node
    /// responds.
    pub monotonic_reads: bool,
    /// The maximum number of requests in flight. Further requests wait. 0 means 65536.
    pub calls_in_flight_max: u32,
    /// The maximum total size of the requests in flight, in bytes. Further requests wait. 0 means 64 MiB.
    pub bytes_in_flight_max: u32,
    /// Connect only to the endpoints. Use it behind a tunnel, a forwarded port or a load balancer. If false,
    /// D_ENGINE_ONLY_ENDPOINTS applies.
    pub only_endpoints: bool,
    /// The user to authenticate as when authentication is enabled. Default: D_ENGINE_USER.
    pub user: *const c_char,
    /// The user's password. By default, it is read from the file D_ENGINE_PASSWORD_FILE or from D_ENGINE_PASSWORD.
    pub password: *const c_char,
    /// Continue on a cluster that was restored in place of the client's own, with registrations, caches and new
    /// requests. Locks are still lost, and watches and requests in progress still fail.
    pub follow_restore: bool,
    /// Receives the client's log. By default, warnings go to standard error.
    pub log: d_engine_log,
    /// The first argument of log.
    pub log_context: *mut c_void,
    /// Turns the log off.
    pub quiet: bool,
}

/// Creates a client without waiting for a connection. options may be null. The client is null unless this returns
/// D_ENGINE_OK; free it with d_engine_client_free. answer may be null; otherwise it is always set, and must be
/// freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_new(
    options: *const d_engine_client_options,
    client: *mut *mut d_engine_client,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the options are valid for their stated size, their strings are NUL-terminated, and the out-pointers are
    // valid for writes.
    unsafe { ffi_call(answer, || create(options, client, |_| Ok(()))) }
}

/// Like d_engine_client_new, but also waits up to the call timeout for a member to respond, so that a wrong address or
/// password fails at once. Returns D_ENGINE_UNAVAILABLE or D_ENGINE_DEADLINE_EXCEEDED if no member responds, and
/// D_ENGINE_UNAUTHENTICATED if the credentials are wrong or missing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_connect(
    options: *const d_engine_client_options,
    client: *mut *mut d_engine_client,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let check = |core: &ClientCore| Ok(core.io_thread().run(core.client().check_connection())??);
    // SAFETY: as for `d_engine_client_new`.
    unsafe { ffi_call(answer, || create(options, client, check)) }
}

/// Creates a client, and returns it in `client` if it passes `check`.
///
/// # Safety
/// As for `d_engine_client_new`.
unsafe fn create(
    options: *const d_engine_client_options,
    client: *mut *mut d_engine_client,
    check: impl FnOnce(&ClientCore) -> Fallible<()>,
) -> Fallible {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let client = out_pointer(client)?;
        let options = read_options(options)?;
        *client =
            open(&to_client_options(options), Logger::new(options.log, options.log_context, options.quiet), check)?;
    }
    Ok(Box::default())
}

/// Opens a client for C to own, if it passes `check`.
pub(crate) fn open(
    options: &ClientOptions,
    logger: Logger,
    check: impl FnOnce(&ClientCore) -> Fallible<()>,
) -> Fallible<*mut d_engine_client> {
    let core = options.open_with(|builder| builder.observer(logger.clone()))?;
    let owner = Owner { core: Arc::new(core), logger };
    check(&owner)?;
    Ok(Box::into_raw(Box::new(d_engine_client(ForkGuard::new(Arc::new(owner))))))
}

/// Executes a request and blocks until its reply. Without a timeout, the client's call timeout applies, except to
/// operations that wait for other clients, such as acquiring a lock.
pub(crate) fn call_blocking(
    core: &ClientCore,
    request: impl Into<Request>,
    timeout: Option<Duration>,
) -> Fallible<Reply> {
    let submission = Submission { request: request.into(), timeout, namespace: None, trace: trace::current() };
    match core.io_thread().run(core.call(submission, CancellationToken::new()))? {
        Reply::Protocol(answer::Reply::Error(error)) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Makes a blocking call.
///
/// # Safety
/// The client is null or was not freed.
pub(crate) unsafe fn call(client: *const d_engine_client, request: impl Into<Request>, timeout_ms: u64) -> Fallible {
    // SAFETY: guaranteed by the caller.
    let core = unsafe { deref(client) }?.0.get()?;
    Ok(call_blocking(core, request, timeout(timeout_ms))?.into())
}

/// # Safety
/// The strings in `options` are null or NUL-terminated.
unsafe fn to_client_options(options: d_engine_client_options) -> ClientOptions {
    // SAFETY: guaranteed by the caller.
    let text = |pointer| unsafe { text(pointer) };
    let endpoints = text(options.endpoints);
    let endpoints = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
    ClientOptions {
        endpoints: endpoints.map(|endpoint| Bytes::copy_from_slice(endpoint.as_bytes())).collect(),
        only_endpoints: options.only_endpoints,
        call_timeout_ms: options.call_timeout_ms,
        connect_timeout_ms: options.connect_timeout_ms,
        tls_ca_file: text(options.tls_ca_file).into(),
        tls_cert_file: text(options.tls_cert_file).into(),
        tls_key_file: text(options.tls_key_file).into(),
        tls_server_name: text(options.tls_server_name).into(),
        user: text(options.user).into(),
        password: text(options.password).into(),
        consistency: options.consistency,
        without_session: options.without_session,
        monotonic_reads: options.monotonic_reads,
        follow_restore: options.follow_restore,
        calls_in_flight_max: Some(options.calls_in_flight_max).filter(|limit| *limit != 0),
        bytes_in_flight_max: Some(options.bytes_in_flight_max).filter(|limit| *limit != 0),
        ..ClientOptions::default()
    }
}

/// The counters of a client since it was created.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_stats {
    /// sizeof(d_engine_stats), set by the caller; 0 is rejected
    pub size: usize,
    /// Requests started.
    pub calls: u64,
    /// Requests that have not ended yet, including those for the client's session.
    pub in_flight: u64,
    /// Requests that ended with an error.
    pub failures: u64,
    /// Failed requests whose outcome is unknown.
    pub unknown_outcomes: u64,
    /// Attempts after the first one of a request.
    pub retries: u64,
    /// NotLeader responses that redirected a request to another node.
    pub redirects: u64,
    /// How often a leader of a newer term replaced the known leader.
    pub leader_changes: u64,
    /// How often a watch resumed on a new stream.
    pub watch_resumes: u64,
}

/// Fills in the statistics of a client, as far as the size of the struct allows.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_stats(client: *const d_engine_client, stats: *mut d_engine_stats) -> i32 {
    // SAFETY: the client was not freed, and `stats` is valid for writes of its stated size.
    unsafe {
        ffi_call(ptr::null_mut(), || {
            let counters = deref(client)?.0.get()?.client().stats();
            let result = d_engine_stats {
                size: shared_size(deref(stats)?)?,
                calls: counters.calls,
                in_flight: counters.in_flight,
                failures: counters.failures,
                unknown_outcomes: counters.unknown_outcomes,
                retries: counters.retries,
                redirects: counters.redirects,
                leader_changes: counters.leader_changes,
                watch_resumes: counters.watch_resumes,
            };
            ptr::copy_nonoverlapping((&raw const result).cast::<u8>(), stats.cast(), result.size);
            Ok(Box::default())
        })
    }
}

/// Closes a client. Registered keys are deleted. Work that was marked with d_engine_lock_begin_work sees its lock as
/// lost. That work, and then the requests in flight, get up to timeout_ms to finish; otherwise this returns
/// D_ENGINE_DEADLINE_EXCEEDED. Locks are then lost to their holders, and released. A lock whose work is still running
/// stays until that work releases it, or until it expires. It also expires if a write was interrupted. Releases get up to
/// 5 seconds in any case. Calling it again does nothing. The client must still be freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_close(client: *const d_engine_client, timeout_ms: u64) -> i32 {
    // SAFETY: the client was not freed.
    unsafe {
        ffi_call(ptr::null_mut(), || {
            let client = deref(client)?.0.get()?;
            if client.io_thread().run(client.close_within(Duration::from_millis(timeout_ms)))? {
                return Ok(Box::default());
            }
            let message = "some requests, or work under a lock, did not finish in time".to_owned();
            Err(d_engine_answer::failed(D_ENGINE_DEADLINE_EXCEEDED, message, D_ENGINE_UNKNOWN, 0))
        })
    }
}

/// Frees a client that no thread uses any more. Freeing the last of a client, its handles and its queues closes
/// the client as with a timeout of 0, and so waits up to 5 seconds for releases. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_free(client: *mut d_engine_client) {
    // SAFETY: the pointer comes from `d_engine_client_new`, and is not used again.
    unsafe { free(client) };
}
