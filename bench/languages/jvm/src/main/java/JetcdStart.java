import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.io.File;

/** The start program of jetcd: see bench/languages/README.md. */
final class JetcdStart {
    public static void main(String[] arguments) throws Exception {
        var builder = Client.builder().endpoints("http://" + arguments[0]);
        if (arguments.length > 2) {
            builder.endpoints("https://" + arguments[0])
                    .authority(arguments[0])
                    .sslContext(ssl -> ssl.trustManager(new File(arguments[2])))
                    .user(ByteSequence.from(arguments[3].getBytes()))
                    .password(ByteSequence.from(arguments[4].getBytes()));
        }
        try (var client = builder.build()) {
            client.getKVClient().get(ByteSequence.from(arguments[1].getBytes())).get();
            System.out.println("ready");
            System.in.read();
        }
    }
}
