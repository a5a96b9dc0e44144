/** A background task of node-cron whose process dies during its first run. */

export function task(): void {
  process.kill(process.pid, process.env.TASK_SIGNAL);
}
