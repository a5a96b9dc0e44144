import dengine.Event;
import dengine.Keys;
import dengine.javaapi.CacheOptions;
import dengine.javaapi.DEngineClient;

/** Prints the settings whose keys begin with a prefix, and then each change of them. */
class Settings {
    public static void main(String[] arguments) {
        // The cache waits for the cluster, and survives outages, compactions and restores.
        try (var client = DEngineClient.builder().followRestore(true).build();
                var settings = client.cache(Keys.prefix(arguments[0]), CacheOptions.builder().lazy(true).build())) {
            settings.addListener(Settings::print).ended().join();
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
