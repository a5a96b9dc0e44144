package dengine

/** The command that starts another JVM with the classes of the tests. It runs for seconds, so optimising does not pay off. */
internal fun javaCommand(vararg arguments: String): List<String> = listOf(
    "${System.getProperty("java.home")}/bin/java",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-cp",
    System.getProperty("java.class.path"),
    *arguments,
)
