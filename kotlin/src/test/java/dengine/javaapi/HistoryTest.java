package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.KeyChange;
import dengine.Keys;
import dengine.testing.DEngineCluster;
import dengine.testing.DEngineExtension;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** A history as Java spells it. The conformance suite uses no streams and no futures. */
@ExtendWith(DEngineExtension.class)
@Timeout(value = 3, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class HistoryTest {
    /** Returns the revisions, newest first. A page holds only a few of these changes. */
    private static List<Long> putLarge(DEngineClient client, String key) {
        var revisions = new ArrayList<Long>();
        while (revisions.size() < 6) {
            revisions.add(0, client.put(key, new byte[200_000]).getRevision());
        }
        return revisions;
    }

    @Test
    void aStreamAndAFutureHaveAllPages(DEngineClient client) {
        var revisions = putLarge(client, "whole/a");
        var history = client.history("whole/a");
        assertEquals(revisions, history.stream().map(KeyChange::getRevision).toList());

        var whole = client.async().history(Keys.prefix("whole/")).join();
        assertEquals(history.stream().toList(), whole.getChanges());
        assertEquals(history.begin(), whole.getBegin());
    }

    @Test
    void theLimitOfAPageAppliesToEachPage(DEngineClient client) {
        var first = client.put("paged", "1").getRevision();
        List.of("2", "3", "4").forEach(value -> client.put("paged", value));
        var options = HistoryOptions.builder().afterRevision(first).limit(2).build();
        var newest = client.historyPage(Keys.key("paged"), null, options);
        var oldest = client.async().historyPage(Keys.key("paged"), newest.getCursor(), options).join();
        assertEquals(List.of("4", "3"), newest.getChanges().stream().map(change -> change.getValue().getText()).toList());
        assertEquals(List.of("2"), oldest.getChanges().stream().map(change -> change.getValue().getText()).toList());
        assertNull(oldest.getCursor());
    }

    @Test
    void aFailedPageNeverLooksLikeTheEnd(DEngineCluster cluster) {
        var client = cluster.javaClient();
        putLarge(client, "failed");
        var changes = client.history("failed").iterator();
        assertTrue(changes.hasNext());
        client.close();
        assertEquals(ErrorKind.CLOSED, assertThrows(DEngineException.class, () -> changes.forEachRemaining(it -> {})).getKind());
        assertThrows(DEngineException.class, changes::hasNext);
    }
}
