import java.time.Duration;
import java.util.List;
import java.util.stream.IntStream;

/** A line from the benchmark. */
public record Request(String feature, String key, int count, int bytes, long revision, int callers, int clients, Duration duration) {
    private static final long PRIME = 7919;

    public static Request parse(String line) {
        var words = line.split(" ");
        return new Request(
                words[0], words[1], Integer.parseInt(words[2]), Integer.parseInt(words[3]), Long.parseLong(words[4]),
                Integer.parseInt(words[5]), Integer.parseInt(words[6]), Duration.ofNanos((long) (Double.parseDouble(words[7]) * 1e9)));
    }

    /** Returns the key with that number below the prefix. */
    public String child(long number) {
        return key + "%07d".formatted(number);
    }

    /** Returns the keys below the prefix, in a scattered order. */
    List<String> keys() {
        return IntStream.range(0, count).mapToObj(i -> child(i * PRIME % count)).toList();
    }

    /** Fails unless a step has found as many items as the request says. */
    void expect(long found) {
        if (found != count) throw new AssertionError("%s found %d instead of %d".formatted(feature, found, count));
    }
}
