import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.Event;
import dengine.Keys;
import dengine.javaapi.DEngineClient;

/** Prints the settings whose keys begin with a prefix, and then each change of them. */
class Settings {
    public static void main(String[] arguments) throws InterruptedException {
        while (true) {
            // The cache survives outages and compactions. It ends if the cluster is restored, which needs a new client.
            try (var client = DEngineClient.create(); var settings = client.cache(Keys.prefix(arguments[0]))) {
                settings.addListener(Settings::print).ended().join();
            } catch (DEngineException error) {
                if (error.getKind() == ErrorKind.INVALID_ARGUMENT) {
                    throw error;
                }
                System.err.println(error.getMessage());
            }
            Thread.sleep(1000);
        }
    }

    private static void print(Event event) {
        if (event instanceof Event.Put put) {
            System.out.println(put.getKey() + " = " + put.getKv().getValue());
        } else {
            System.out.println(event.getKey() + " is gone");
        }
    }
}
