import dengine.javaapi.DEngineClient;
import java.nio.file.Path;

/** The start program of d-engine's client for Java: see bench/languages/README.md. */
final class DEngineStart {
    public static void main(String[] arguments) throws Exception {
        var builder = DEngineClient.builder().endpoints(arguments[0]);
        if (arguments.length > 2) builder.tlsCa(Path.of(arguments[2])).user(arguments[3]).password(arguments[4]);
        try (var client = builder.build()) {
            client.get(arguments[1]);
            System.out.println("ready");
            System.in.read();
        }
    }
}
