/** The client for Kotlin and Java. Its name is the one that Java derives from the file name of the jar. */
module d.engine {
    requires transitive kotlin.stdlib;
    requires transitive kotlinx.coroutines.core;
    requires com.sun.jna;

    requires static net.javacrumbs.shedlock.core;
    requires static org.junit.jupiter.api;
    requires static spring.integration.core;

    exports dengine;
    exports dengine.javaapi;
    exports dengine.shedlock;
    exports dengine.spring;
    exports dengine.testing;

    opens dengine.internal.generated to com.sun.jna;
}
