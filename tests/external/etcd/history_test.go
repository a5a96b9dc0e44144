package etcd

import (
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// The validator needs the requests that took effect, in their order. For etcd, it reads them from the log; here they
// come from the clients that watched everything.

// history returns the changes of each revision from 2 on, the first that a write can create.
func history(t *testing.T, watches []report.ClientReport) [][]model.PersistedEvent {
	byRevision := map[int64][]model.PersistedEvent{}
	last := int64(1)
	for _, watcher := range watches {
		for _, watch := range watcher.Watch {
			// The changes that one watcher reports for a revision replace those of another: the validator compares
			// all with them.
			seen := map[int64][]model.PersistedEvent{}
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					seen[event.Revision] = append(seen[event.Revision], event.PersistedEvent)
					last = max(last, event.Revision)
				}
			}
			for revision, events := range seen {
				if len(events) > len(byRevision[revision]) {
					byRevision[revision] = events
				}
			}
		}
	}
	var changes [][]model.PersistedEvent
	for revision := int64(2); revision <= last; revision++ {
		require.NotEmpty(t, byRevision[revision], "nobody was told of revision %d, the last is %d", revision, last)
		changes = append(changes, byRevision[revision])
	}
	return changes
}

// requests returns requests that make these changes, followed by the compactions with an unknown outcome: at the end,
// they say nothing about the time of others.
func requests(changes [][]model.PersistedEvent, reports []report.ClientReport) []model.EtcdRequest {
	var all []model.EtcdRequest
	for _, events := range changes {
		var operations []model.EtcdOperation
		for _, event := range events {
			operation := model.EtcdOperation{Type: event.Type}
			if event.Type == model.PutOperation {
				operation.Put = model.PutOptions{Key: event.Key, Value: event.Value}
			} else {
				operation.Delete = model.DeleteOptions{Key: event.Key}
			}
			operations = append(operations, operation)
		}
		all = append(all, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: operations}})
	}
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			request := operation.Input.(model.EtcdRequest)
			if request.Type == model.Compact && operation.Output.(model.MaybeEtcdResponse).Error != "" {
				all = append(all, request)
			}
		}
	}
	return all
}

// settled returns the reports with the outcome of each write that failed for its client. The validator also determines
// it, but takes a transaction as applied if any client deleted any of the keys that it deletes.
func settled(reports []report.ClientReport, changes [][]model.PersistedEvent) []report.ClientReport {
	// No two requests put the same value.
	written := map[model.PutOptions]int64{}
	for _, events := range changes {
		for _, event := range events {
			if event.Type == model.PutOperation {
				written[model.PutOptions{Key: event.Key, Value: event.Value}] = event.Revision
			}
		}
	}
	reports = slices.Clone(reports)
	for i := range reports {
		var operations []porcupine.Operation
		for _, operation := range reports[i].KeyValue {
			request := operation.Input.(model.EtcdRequest)
			if operation.Output.(model.MaybeEtcdResponse).Error == "" || request.Type != model.Txn || request.IsRead() {
				operations = append(operations, operation)
				continue
			}
			put := slices.IndexFunc(request.Txn.OperationsOnSuccess, func(operation model.EtcdOperation) bool {
				return operation.Type == model.PutOperation
			})
			if put < 0 {
				// It remains open whether a deletion was applied. The validator leaves that open if both branches
				// delete the key.
				either := *request.Txn
				either.OperationsOnFailure = either.OperationsOnSuccess
				operation.Input = model.EtcdRequest{Type: model.Txn, Txn: &either}
				operations = append(operations, operation)
				continue
			}
			options := request.Txn.OperationsOnSuccess[put].Put
			if revision, done := written[model.PutOptions{Key: options.Key, Value: options.Value}]; done {
				operation.Output = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}
				// It may have been applied after the client gave up.
				operation.Return = math.MaxInt64
				operations = append(operations, operation)
			}
		}
		reports[i].KeyValue = operations
	}
	return reports
}

// keep saves the data behind a failed verdict.
func keep(t *testing.T, log *zap.Logger, reports []report.ClientReport, verdict validate.RobustnessResult) {
	folder, err := os.MkdirTemp("", "d-engine-etcd-traffic-")
	require.NoError(t, err)
	t.Logf("what clients asked, were answered and saw is kept in %s", folder)
	all, err := report.NewTestReport(log, filepath.Join(folder, "reports"), nil, nil)
	require.NoError(t, err)
	all.SetClientReports(reports)
	require.NoError(t, all.SaveEtcdData())
	if verdict.Linearization.Status == validate.Failure {
		require.NoError(t, porcupine.VisualizePath(verdict.Linearization.Model, verdict.Linearization.Info, filepath.Join(folder, "history.html")))
	}
}
