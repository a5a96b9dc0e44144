package dengine.javaapi

import dengine.Client
import dengine.Condition
import dengine.Operation
import dengine.TxnResponse
import java.time.Duration

/**
 * A transaction. It is immutable, and may be sent more than once.
 *
 * ```java
 * client.txn(Txn.builder().when(lock.stillHeld()).then(Operation.put("report", "done")).build());
 * ```
 */
public data class Txn private constructor(
    private val conditions: List<Condition>,
    private val then: List<Operation>,
    private val otherwise: List<Operation>,
) {
    /** Builds a [Txn]. */
    public class Builder internal constructor() {
        private val conditions = mutableListOf<Condition>()
        private val then = mutableListOf<Operation>()
        private val otherwise = mutableListOf<Operation>()

        /** Adds conditions. */
        public fun `when`(vararg conditions: Condition): Builder = apply { this.conditions += conditions }

        /** Adds operations that are applied if all conditions hold. */
        public fun then(vararg operations: Operation): Builder = apply { then += operations }

        /** Adds operations that are applied if a condition does not hold. */
        public fun otherwise(vararg operations: Operation): Builder = apply { otherwise += operations }

        /** Returns the transaction. */
        public fun build(): Txn = Txn(conditions.toList(), then.toList(), otherwise.toList())
    }

    @JvmSynthetic
    internal suspend fun send(client: Client, timeout: Duration?): TxnResponse =
        client.txn(conditions, then, otherwise, timeout.kotlin)

    /** Creates transactions. */
    public companion object {
        /** Returns a builder without conditions and operations. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
