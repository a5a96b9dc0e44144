import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryOneTime;

/** The start program of Apache Curator: see bench/languages/README.md. */
final class CuratorStart {
    public static void main(String[] arguments) throws Exception {
        try (var client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(100))) {
            client.start();
            client.checkExists().forPath("/".concat(arguments[1]));
            System.out.println("ready");
            System.in.read();
        }
    }
}
