package dengine

/** The JVM exits with 128 plus the number of the signal once its shutdown hooks have returned. */
internal const val EXIT_AFTER_SIGTERM = 143

internal val TEST_CLASS_PATH: String = System.getProperty("java.class.path")

/** The command that starts another JVM. It runs for seconds, so optimising does not pay off. */
internal fun javaCommand(vararg arguments: String, classPath: String = TEST_CLASS_PATH): List<String> = listOf(
    "${System.getProperty("java.home")}/bin/java",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-cp",
    classPath,
    *arguments,
)
