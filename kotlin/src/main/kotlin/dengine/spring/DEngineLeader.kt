package dengine.spring

import dengine.internal.Proxyable
import dengine.javaapi.CampaignOptions
import dengine.javaapi.DEngineClient
import dengine.javaapi.LeaderWork
import org.springframework.context.SmartLifecycle
import java.util.concurrent.ExecutionException

/**
 * A bean that runs [work] whenever this process is the leader, as [DEngineClient.lead] does. It campaigns in the background once
 * the application has started, also if the cluster is down.
 *
 * It stops in the first phase of a shutdown, so the work can use its database and other beans to the end. Spring waits for the
 * work up to `spring.lifecycle.timeout-per-shutdown-phase`. Whatever the work throws, the bean campaigns again. An error of
 * the campaign that cannot pass is logged, and ends the candidate.
 */
@Proxyable
public class DEngineLeader @JvmOverloads constructor(
    client: DEngineClient,
    election: String,
    value: String,
    options: CampaignOptions = CampaignOptions.builder().build(),
    work: LeaderWork,
) : SmartLifecycle {
    private val candidate = BackgroundTask("the candidate in the election \"$election\"") {
        client.lead(election, value, options) { leadership ->
            try {
                work.run(leadership)
            } catch (error: Error) {
                // No caller would get it, and one bad record could end the candidate of every replica in turn.
                throw ExecutionException(error)
            }
        }
    }

    override fun start(): Unit = candidate.start()

    override fun stop() {
        candidate.stop().join()
    }

    override fun stop(callback: Runnable) {
        candidate.stop().thenRun(callback)
    }

    override fun isRunning(): Boolean = candidate.isStarted
}
