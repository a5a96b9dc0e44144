package dengine

import (
	"cmp"
	"context"
	"log/slog"
	"time"
)

// How long closing a client waits for its logger, which may be what closes it.
const lastRecordTimeout = time.Second

// A line of the client's log.
type record struct {
	text      string
	isWarning bool
}

// Passes the log of the client on until it is closed. Without a logger, only warnings are logged.
func (q *queue) log(logger *slog.Logger) {
	defer close(q.logged)
	for {
		var next record
		switch err := q.call(context.Background(), operation{tag: operationNextNotice, request: nothing{}}, &next); {
		case err != nil:
			return
		case next.isWarning:
			cmp.Or(logger, slog.Default()).Warn("d-engine: " + next.text)
		case logger != nil:
			logger.Info("d-engine: " + next.text)
		}
	}
}

func (r *record) read(b []byte) error {
	m, err := readNoticed(b)
	*r = record{string(m.text), m.warning}
	return err
}
