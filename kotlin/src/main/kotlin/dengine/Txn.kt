package dengine

import dengine.internal.Request
import dengine.internal.Writer
import dengine.internal.generated.CompareField
import dengine.internal.generated.TxnOperationField
import dengine.internal.generated.getRequest
import dengine.internal.generated.txnRequest
import dengine.javaapi.IncrementOptions
import dengine.javaapi.PutOptions
import kotlin.time.Duration
import kotlin.time.toKotlinDuration
import dengine.internal.generated.CompareRelationValue as Relation

/** A condition of a transaction, on the state of a key before it: `Condition.missing("leader")`. */
public class Condition private constructor(
    private val key: ByteArray,
    private val relation: Relation,
    private val target: Int,
    private val number: Long,
    private val value: ByteArray,
) {
    internal fun write(to: Writer) {
        to.bytes(CompareField.KEY, key)
        to.number(CompareField.RELATION, relation.number)
        if (target == CompareField.VALUE) to.element(target, value) else to.zero(target, number)
    }

    override fun equals(other: Any?): Boolean = other is Condition && encoded(::write) == encoded(other::write)

    override fun hashCode(): Int = encoded(::write).hashCode()

    /** The value of a key, to be compared byte by byte. For a key that does not exist, only [notEqualTo] holds. */
    public class Value internal constructor(private val key: ByteArray) {
        /** Holds if the value is this one. */
        public infix fun equalTo(value: ByteArray): Condition = condition(Relation.EQUAL, value)

        /** Holds if the value is this one. */
        public infix fun equalTo(value: String): Condition = equalTo(value.encodeToByteArray())

        /** Holds if the value differs from this one. */
        public infix fun notEqualTo(value: ByteArray): Condition = condition(Relation.NOT_EQUAL, value)

        /** Holds if the value differs from this one. */
        public infix fun notEqualTo(value: String): Condition = notEqualTo(value.encodeToByteArray())

        /** Holds if the value is less than this one. */
        public infix fun lessThan(value: ByteArray): Condition = condition(Relation.LESS, value)

        /** Holds if the value is greater than this one. */
        public infix fun greaterThan(value: ByteArray): Condition = condition(Relation.GREATER, value)

        private fun condition(relation: Relation, value: ByteArray) =
            Condition(key, relation, CompareField.VALUE, 0, value.copyOf())
    }

    /** A numeric property of a key, to be compared. It is 0 if the key does not exist. */
    public class Number internal constructor(private val key: ByteArray, private val target: Int) {
        /** Holds if the property equals this number. */
        public infix fun equalTo(number: Long): Condition = condition(Relation.EQUAL, number)

        /** Holds if the property differs from this number. */
        public infix fun notEqualTo(number: Long): Condition = condition(Relation.NOT_EQUAL, number)

        /** Holds if the property is less than this number. */
        public infix fun lessThan(number: Long): Condition = condition(Relation.LESS, number)

        /** Holds if the property is greater than this number. */
        public infix fun greaterThan(number: Long): Condition = condition(Relation.GREATER, number)

        private fun condition(relation: Relation, number: Long) = Condition(key, relation, target, number, ByteArray(0))
    }

    /** Factory functions for conditions. */
    public companion object {
        /** Holds if the key exists. */
        @JvmStatic
        public fun exists(key: String): Condition = version(key) greaterThan 0

        /** Holds if the key exists. */
        @JvmStatic
        public fun exists(key: ByteArray): Condition = version(key) greaterThan 0

        /** Holds if the key does not exist. */
        @JvmStatic
        public fun missing(key: String): Condition = version(key) equalTo 0

        /** Holds if the key does not exist. */
        @JvmStatic
        public fun missing(key: ByteArray): Condition = version(key) equalTo 0

        /** Compares the value of a key. */
        @JvmStatic
        public fun value(key: String): Value = value(key.encodeToByteArray())

        /** Compares the value of a key. */
        @JvmStatic
        public fun value(key: ByteArray): Value = Value(key.copyOf())

        /** Compares the number of changes since the key was created. */
        @JvmStatic
        public fun version(key: String): Number = version(key.encodeToByteArray())

        /** Compares the number of changes since the key was created. */
        @JvmStatic
        public fun version(key: ByteArray): Number = Number(key.copyOf(), CompareField.VERSION)

        /** Compares the revision that created the key. */
        @JvmStatic
        public fun createRevision(key: String): Number = createRevision(key.encodeToByteArray())

        /** Compares the revision that created the key. */
        @JvmStatic
        public fun createRevision(key: ByteArray): Number = Number(key.copyOf(), CompareField.CREATE_REVISION)

        /** Compares the revision that last changed the key. */
        @JvmStatic
        public fun modRevision(key: String): Number = modRevision(key.encodeToByteArray())

        /** Compares the revision that last changed the key. */
        @JvmStatic
        public fun modRevision(key: ByteArray): Number = Number(key.copyOf(), CompareField.MOD_REVISION)

        /** Compares the lease that the key is attached to. */
        @JvmStatic
        public fun lease(key: String): Number = lease(key.encodeToByteArray())

        /** Compares the lease that the key is attached to. */
        @JvmStatic
        public fun lease(key: ByteArray): Number = Number(key.copyOf(), CompareField.LEASE)
    }
}

/** An operation of a transaction: `Operation.put("leader", "me")`. */
public class Operation private constructor(private val field: Int, private val request: Request) {
    internal fun write(to: Writer) {
        to.message(field, request)
    }

    override fun equals(other: Any?): Boolean = other is Operation && encoded(::write) == encoded(other::write)

    override fun hashCode(): Int = encoded(::write).hashCode()

    /** Factory functions for operations. */
    public companion object {
        /** Writes a key, with the options of [Client.put]. */
        @JvmStatic
        @JvmOverloads
        public fun put(key: String, value: String, lease: Long = 0, returnPrevious: Boolean = false): Operation =
            put(key.encodeToByteArray(), value.encodeToByteArray(), lease, null, returnPrevious)

        /** Writes a key, with the options of [Client.put]. */
        public fun put(
            key: ByteArray,
            value: ByteArray,
            lease: Long = 0,
            ttl: Duration? = null,
            returnPrevious: Boolean = false,
        ): Operation = Operation(TxnOperationField.PUT, putting(key.copyOf(), value.copyOf(), lease, ttl, returnPrevious))

        /** Writes a key, for Java. */
        @JvmStatic
        public fun put(key: ByteArray, value: ByteArray): Operation = put(key, value, 0, null, false)

        /** Writes a key, for Java, with the options of [Client.put]. */
        @JvmStatic
        public fun put(key: ByteArray, value: ByteArray, lease: Long, returnPrevious: Boolean): Operation =
            put(key, value, lease, null, returnPrevious)

        /** Writes a key, for Java. */
        @JvmStatic
        public fun put(key: String, value: String, options: PutOptions): Operation =
            put(key.encodeToByteArray(), value.encodeToByteArray(), options)

        /** Writes a key, for Java. */
        @JvmStatic
        public fun put(key: ByteArray, value: ByteArray, options: PutOptions): Operation = options.operation(key, value)

        /** Reads a key. */
        @JvmStatic
        public fun get(key: String): Operation = get(key.encodeToByteArray())

        /** Reads a key. */
        @JvmStatic
        public fun get(key: ByteArray): Operation {
            val kept = key.copyOf()
            return Operation(TxnOperationField.GET) { getRequest(kept, null) }
        }

        /**
         * Reads keys, with the options of [Client.range]. All ranges of a transaction must together fit into one page: see
         * [RangeResponse.kvs]. The transaction is rejected if a later operation of the branch deletes an overlapping range: use
         * `returnPrevious` of that deletion instead.
         */
        @JvmStatic
        @JvmOverloads
        public fun range(keys: Keys, limit: Long = 0, descending: Boolean = false, keysOnly: Boolean = false): Operation =
            Operation(TxnOperationField.RANGE, RangeRequest(keys, null, limit, descending, keysOnly)::write)

        /** Deletes a key. */
        @JvmStatic
        @JvmOverloads
        public fun delete(key: String, returnPrevious: Boolean = false): Operation =
            delete(key.encodeToByteArray(), returnPrevious)

        /** Deletes a key. */
        @JvmStatic
        @JvmOverloads
        public fun delete(key: ByteArray, returnPrevious: Boolean = false): Operation =
            Operation(TxnOperationField.DELETE, deleting(key.copyOf(), returnPrevious))

        /** Deletes a range of keys, as [Client.deleteRange] does. */
        @JvmStatic
        @JvmOverloads
        public fun deleteRange(keys: Keys, returnPrevious: Boolean = false): Operation =
            Operation(TxnOperationField.DELETE_RANGE, deleting(keys, returnPrevious))

        /**
         * Adds to a counter, with the options of [Client.increment]. The result is an [IncrementResponse]. If the increment
         * fails, the whole transaction fails.
         */
        public fun increment(
            key: String,
            delta: Long = 1,
            min: Long? = null,
            max: Long? = null,
            ttl: Duration? = null,
        ): Operation =
            increment(key.encodeToByteArray(), delta, min, max, ttl)

        /** Like the other overload, with arbitrary bytes as the key. */
        public fun increment(
            key: ByteArray,
            delta: Long = 1,
            min: Long? = null,
            max: Long? = null,
            ttl: Duration? = null,
        ): Operation =
            Operation(TxnOperationField.INCREMENT, incrementing(key.copyOf(), delta, min, max, ttl))

        /** Adds to a counter, for Java. */
        @JvmStatic
        public fun increment(key: String, delta: Long): Operation = increment(key.encodeToByteArray(), delta)

        /** Adds to a counter, for Java. Pass `null` for no bound and for no TTL. */
        @JvmStatic
        public fun increment(key: String, delta: Long, min: Long?, max: Long?, ttl: java.time.Duration?): Operation =
            increment(key.encodeToByteArray(), delta, min, max, ttl?.toKotlinDuration())

        /** Adds to a counter, for Java. */
        @JvmStatic
        public fun increment(key: String, delta: Long, options: IncrementOptions): Operation =
            increment(key.encodeToByteArray(), delta, options)

        /** Adds to a counter, for Java. */
        @JvmStatic
        public fun increment(key: ByteArray, delta: Long, options: IncrementOptions): Operation = options.operation(key, delta)

        /** A nested transaction, up to eight levels deep. */
        @JvmStatic
        @JvmOverloads
        public fun txn(
            conditions: List<Condition> = emptyList(),
            then: List<Operation> = emptyList(),
            otherwise: List<Operation> = emptyList(),
        ): Operation = Operation(TxnOperationField.TXN, transaction(conditions.toList(), then.toList(), otherwise.toList()))
    }
}

private fun encoded(message: Request): Bytes = Writer().apply(message).run { Bytes(bytes.copyOf(size)) }

internal fun transaction(conditions: List<Condition>, then: List<Operation>, otherwise: List<Operation>): Request = {
    txnRequest(conditions.map { it::write }, then.map { it::write }, otherwise.map { it::write }, null)
}
