package dengine

import dengine.testing.DEngineCluster
import org.junit.jupiter.api.Assertions.assertEquals

/** Compacts the store with the CLI, as the client has no such call. */
internal fun DEngineCluster.compact(revision: Long) {
    val server = System.getenv("D_ENGINE_PROGRAM") ?: "d-engine"
    val process = ProcessBuilder(server, "compact", "$revision", "--timeout", "60s", "--endpoints", endpoints.single())
        .redirectOutput(ProcessBuilder.Redirect.DISCARD)
        .redirectError(ProcessBuilder.Redirect.INHERIT)
        .start()
    assertEquals(0, process.waitFor())
}
