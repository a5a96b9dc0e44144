package dengine.spring

import dengine.internal.Proxyable
import dengine.javaapi.DEngineClient
import dengine.javaapi.DEngineLock
import dengine.javaapi.LockOptions
import org.springframework.integration.support.locks.LockRegistry

/**
 * Spring Integration's [LockRegistry]. The application has to depend on `spring-integration-core`.
 *
 * Locks are renewed in the background, and take memory only while they are held, so there is nothing to renew or expire. To
 * keep registries apart, give each a [DEngineClient.namespace].
 */
@Proxyable
public class DEngineLockRegistry @JvmOverloads constructor(
    private val client: DEngineClient,
    private val options: LockOptions = LockOptions.builder().build(),
) : LockRegistry<DEngineLock> {
    /**
     * Returns the lock with this name, without acquiring it.
     *
     * @throws IllegalArgumentException if [lockKey] is not a string. The text of other objects may differ between processes.
     */
    override fun obtain(lockKey: Any): DEngineLock {
        require(lockKey is String) { "the key of a lock must be a String, but is a ${lockKey.javaClass.name}" }
        return client.reentrantLock(lockKey, options)
    }
}
