//! Requests that grant, renew, revoke and list leases.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LeaseId, v1};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, stream};

use crate::client::Client;
use crate::requests::{ReadOptions, read_methods, rest_of_limit, ttl_ms, write_request};
use crate::types::{Error, Header};

write_request! {
    /// A request to grant a lease; await it to send it.
    GrantLease(LeaseGrantRequest) -> LeaseGrantResponse {
        /// Sets the lease ID. By default, the server chooses an ID that was never used. Fails with
        /// [`ErrorKind::LeaseExists`](crate::ErrorKind::LeaseExists) if the ID is in use.
        pub fn id(mut self, id: LeaseId) -> Self {
            self.request.lease = id.get();
            self
        }
    }
}

/// The result of granting a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrantResponse {
    /// The responding node and its cluster.
    pub header: Header,
    /// The lease ID.
    pub lease: LeaseId,
    /// The granted TTL. Without a renewal, the lease may live longer than this, but never shorter.
    pub ttl: Duration,
}

impl From<v1::LeaseGrantResponse> for LeaseGrantResponse {
    fn from(response: v1::LeaseGrantResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            lease: LeaseId(response.lease),
            ttl: Duration::from_millis(response.ttl_ms),
        }
    }
}

write_request! {
    /// A request to revoke a lease and delete its keys; await it to send it.
    RevokeLease(LeaseRevokeRequest) -> LeaseRevokeResponse {}
}

/// The result of revoking a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRevokeResponse {
    /// The responding node, and the revision after the revocation.
    pub header: Header,
    /// Number of keys deleted.
    pub deleted: u64,
}

impl From<v1::LeaseRevokeResponse> for LeaseRevokeResponse {
    fn from(response: v1::LeaseRevokeResponse) -> Self {
        Self { header: response.header.unwrap_or_default().into(), deleted: response.deleted }
    }
}

write_request! {
    /// A request to renew a lease once; await it to send it.
    RenewLease(LeaseRenewRequest) -> LeaseRenewResponse {}
}

/// The result of renewing a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRenewResponse {
    /// The responding node and its cluster.
    pub header: Header,
    /// The lease ID.
    pub lease: LeaseId,
    /// The renewed TTL. The lease lives at least this long from when the renewal was sent.
    pub ttl: Duration,
}

impl From<v1::LeaseRenewResponse> for LeaseRenewResponse {
    fn from(response: v1::LeaseRenewResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            lease: LeaseId(response.lease),
            ttl: Duration::from_millis(response.ttl_ms),
        }
    }
}

/// A request for the remaining time of a lease; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct LeaseTimeToLive {
    client: Client,
    lease: LeaseId,
    keys: bool,
    read: ReadOptions,
}

/// The remaining time of a lease, and its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTimeToLiveResponse {
    /// The responding node, and the revision that the response reflects.
    pub header: Header,
    /// The lease ID.
    pub lease: LeaseId,
    /// The granted TTL.
    pub ttl: Duration,
    /// The remaining TTL. A node other than the leader may report less, because it learns of renewals late.
    pub remaining: Duration,
    /// The number of attached keys in the whole store.
    pub key_count: u64,
    /// The attached keys within the client's namespace, in byte order, if [requested](LeaseTimeToLive::keys).
    pub keys: Vec<Bytes>,
}

impl LeaseTimeToLive {
    read_methods!(current);

    /// Also returns the attached keys.
    pub fn keys(mut self) -> Self {
        self.keys = true;
        self
    }
}

impl IntoFuture for LeaseTimeToLive {
    type Output = Result<LeaseTimeToLiveResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let mut request =
                v1::LeaseTimeToLiveRequest { lease: self.lease.get(), keys: self.keys, read: self.read.message() };
            let response = self.client.call(&mut request, self.read.policy()).await?;
            Ok(LeaseTimeToLiveResponse {
                header: response.header.unwrap_or_default().into(),
                lease: LeaseId(response.lease),
                ttl: Duration::from_millis(response.ttl_ms),
                remaining: Duration::from_millis(response.remaining_ms),
                key_count: response.key_count,
                keys: response.keys,
            })
        }
        .boxed()
    }
}

/// A request to list leases. Await it for the first page, or use [`pages`](Self::pages) or [`all`](Self::all).
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct Leases {
    client: Client,
    limit: u64,
    after: LeaseId,
    read: ReadOptions,
}

/// One page of a list of leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeasesResponse {
    /// The responding node, and the revision that the page reflects.
    pub header: Header,
    /// The leases, in ascending order of ID.
    pub leases: Vec<LeaseSummary>,
    /// Whether there are more leases.
    pub more: bool,
}

/// One lease of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSummary {
    /// The lease ID.
    pub lease: LeaseId,
    /// The granted TTL.
    pub ttl: Duration,
    /// The remaining TTL. A node other than the leader may report less, because it learns of renewals late.
    pub remaining: Duration,
    /// The number of attached keys in the whole store.
    pub key_count: u64,
}

impl From<v1::LeaseSummary> for LeaseSummary {
    fn from(summary: v1::LeaseSummary) -> Self {
        Self {
            lease: LeaseId(summary.lease),
            ttl: Duration::from_millis(summary.ttl_ms),
            remaining: Duration::from_millis(summary.remaining_ms),
            key_count: summary.key_count,
        }
    }
}

impl Leases {
    read_methods!(current);

    /// Returns at most this many leases, over all pages.
    pub fn limit(mut self, leases: u64) -> Self {
        self.limit = leases;
        self
    }

    /// Returns only leases with an ID greater than this one.
    pub fn after(mut self, lease: LeaseId) -> Self {
        self.after = lease;
        self
    }

    /// Returns the pages of the list. Each page shows the leases at the time when it is read.
    #[must_use]
    pub fn pages(self) -> LeasePages {
        LeasePages { next: Some(self) }
    }

    /// Reads the whole list into memory, page by page. The timeout applies to each page.
    ///
    /// # Errors
    /// The same as for [`Client::get`].
    pub async fn all(mut self) -> Result<Vec<LeaseSummary>, Error> {
        let _read = self.client.begin_read();
        let mut pages = self.pages();
        let mut leases = Vec::new();
        while let Some(page) = pages.next().await? {
            leases.extend(page.leases);
        }
        Ok(leases)
    }

    async fn fetch(&self) -> Result<LeasesResponse, Error> {
        let mut request =
            v1::LeaseListRequest { limit: self.limit, after: self.after.get(), read: self.read.message() };
        let response = self.client.call(&mut request, self.read.policy()).await?;
        Ok(LeasesResponse {
            header: response.header.unwrap_or_default().into(),
            leases: response.leases.into_iter().map(LeaseSummary::from).collect(),
            more: response.more,
        })
    }

    /// The request for the page after `page`; `None` if there is none or the limit is reached.
    fn after_page(mut self, page: &LeasesResponse) -> Option<Self> {
        self.after = page.leases.last().filter(|_| page.more)?.lease;
        self.limit = rest_of_limit(self.limit, page.leases.len())?;
        self.read.min_revision = self.read.min_revision.max(page.header.revision);
        Some(self)
    }
}

impl IntoFuture for Leases {
    type Output = Result<LeasesResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move { self.fetch().await }.boxed()
    }
}

/// The pages of a list of leases.
#[derive(Clone, Debug)]
pub struct LeasePages {
    next: Option<Leases>,
}

impl LeasePages {
    /// The next page, or `None` after the last one. After an error, the next call requests the same page again.
    ///
    /// Dropping the future loses nothing: the next call requests the page again.
    ///
    /// # Errors
    /// The same as for [`Client::get`].
    pub async fn next(&mut self) -> Result<Option<LeasesResponse>, Error> {
        let Some(request) = &self.next else { return Ok(None) };
        let page = request.fetch().await?;
        self.next = self.next.take().and_then(|request| request.after_page(&page));
        Ok(Some(page))
    }

    /// The pages as a stream, which ends with the last page or the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<LeasesResponse, Error>> + Send + 'static {
        stream::try_unfold(self, |mut pages| async move { Ok(pages.next().await?.map(|page| (page, pages))) })
    }
}

impl Client {
    /// Grants a lease. Keys attached to it by [`Put::lease`](crate::Put::lease) are deleted together when it is
    /// revoked, or not renewed for its TTL, in whole milliseconds. The TTL counts down only while the cluster has a
    /// leader, so a lease may live longer than its TTL, but never shorter. [`keep_lease`](Self::keep_lease) grants a
    /// lease and keeps it alive.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// client.put("services/api/node1", "10.0.0.1:8080").lease(lease).await?;
    /// assert_eq!(client.get("services/api/node1").await?.kv.and_then(|kv| kv.lease), Some(lease));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `InvalidArgument` for a TTL below 100 milliseconds or above a year,
    /// and `LeaseExists` for a chosen ID that is taken.
    pub fn grant_lease(&self, ttl: Duration) -> GrantLease {
        GrantLease::of(self, v1::LeaseGrantRequest { ttl_ms: ttl_ms(ttl), ..Default::default() })
    }

    /// Revokes a lease and atomically deletes its keys, in all namespaces.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # use std::time::Duration;
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// client.put("services/api/node1", "10.0.0.1:8080").lease(lease).await?;
    /// assert_eq!(client.revoke_lease(lease).await?.deleted, 1);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `LeaseNotFound`.
    pub fn revoke_lease(&self, lease: LeaseId) -> RevokeLease {
        RevokeLease::of(self, v1::LeaseRevokeRequest { lease: lease.get(), ..Default::default() })
    }

    /// Renews a lease once, which resets its TTL. To keep a lease alive, use [`keep_lease`](Self::keep_lease) or
    /// [`keep_alive`](Self::keep_alive).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # use std::time::Duration;
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// assert_eq!(client.renew_lease(lease).await?.ttl, Duration::from_secs(10));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `LeaseNotFound`.
    pub fn renew_lease(&self, lease: LeaseId) -> RenewLease {
        RenewLease::of(self, v1::LeaseRenewRequest { lease: lease.get() })
    }

    /// Returns the remaining TTL of a lease and, optionally, its keys.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # use std::time::Duration;
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// let left = client.lease_time_to_live(lease).await?.remaining;
    /// assert!(left <= Duration::from_secs(10));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get), and also `LeaseNotFound`.
    pub fn lease_time_to_live(&self, lease: LeaseId) -> LeaseTimeToLive {
        LeaseTimeToLive { client: self.clone(), lease, keys: false, read: ReadOptions::of(self) }
    }

    /// Lists the granted leases of the whole store, by ascending ID, regardless of this client's namespace. Leases that
    /// the server created for a put with a TTL are omitted.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # use std::time::Duration;
    /// let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
    /// assert!(client.leases().all().await?.iter().any(|summary| summary.lease == lease));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get).
    pub fn leases(&self) -> Leases {
        Leases { client: self.clone(), limit: 0, after: LeaseId(0), read: ReadOptions::of(self) }
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::Revision;

    use super::*;

    #[tokio::test]
    async fn pages_of_leases_go_on_after_the_last_id_until_the_limit() {
        let client = Client::builder().endpoints(["127.0.0.1:1"]).build().unwrap();
        let lease =
            |id| LeaseSummary { lease: LeaseId(id), ttl: Duration::ZERO, remaining: Duration::ZERO, key_count: 0 };
        let header = Header { revision: Revision(7), ..Header::default() };
        let mut page = LeasesResponse { header, leases: vec![lease(3), lease(9)], more: true };
        let next = client.leases().limit(3).after_page(&page).unwrap();
        assert_eq!((next.limit, next.after), (1, LeaseId(9)));
        assert_eq!(next.read.min_revision, Revision(7), "the next node may be behind");
        page.leases = vec![lease(11)];
        assert!(next.after_page(&page).is_none(), "the limit is reached");
        page.more = false;
        assert!(client.leases().after_page(&page).is_none(), "nothing is left");
    }
}
