package dengine.javaapi

/** Work under a lock: see [DEngineClient.withLock]. */
public fun interface LockWork {
    /** Works on the caller's thread. To tell the work to stop, the client interrupts that thread. */
    @Throws(Exception::class)
    public fun run(lock: HeldLock)
}
