# The languages in the report, and what each cannot do at all, with the reason. Each driver must report the same gaps,
# or the suite fails.
rust:
  title: Rust
  cannot:
    fork: a runtime of Tokio does not outlive a fork, so a program in Rust forks before it has one
rust_embedded:
  title: Rust, embedded
  embedded: true
  cannot:
    fork: an embedded engine does not outlive a fork
go:
  title: Go
  cannot:
    fork: a program in Go cannot fork itself
    lease_id: leases are numbered by the servers
    without_session: writes always have a session
python:
  title: Python
  cannot:
    cancel: a call that blocks its thread is cancelled by an interrupt alone
    stop: nothing can interrupt the work of a thread
python_aio:
  title: Python, asyncio
  cannot:
    fork: an event loop does not outlive a fork
node:
  title: Node.js
  cannot:
    fork: Node.js cannot fork itself
c:
  title: C
  cannot:
    history: the library has no function that reads it
    lead: the library runs no work of the application
    namespace: a client has no views
    stop: the library runs no work of the application
    secrets: the options name files, and the environment names a password file
    update_key: the library runs no work of the application
c_blocking:
  title: C, blocking
  cannot:
    cancel: a call that blocks its thread ends with its time, or with its client
    history: the library has no function that reads it
    lead: the library runs no work of the application
    lease_id: the function that grants a lease takes no id
    namespace: a client has no views
    stop: the library runs no work of the application
    jobs: the library has no function that lists them
    readiness: a linearizable read serves as the check
    secrets: the options name files, and the environment names a password file
    update_key: the library runs no work of the application
    write_if: a transaction has these conditions
kotlin:
  title: Kotlin
  cannot:
    fork: a JVM cannot fork itself
java:
  title: Java
  cannot:
    fork: a JVM cannot fork itself
swift:
  title: Swift
  cannot:
    fork: Swift has no fork
    without_session: writes always have a session
