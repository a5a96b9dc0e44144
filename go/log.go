package dengine

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// An event that concerns no single call.
type notice struct {
	kind    uint64
	node    uint64
	address string
	term    uint64
	lease   LeaseID
	text    string
}

// Logs the notices of the client until it is closed.
func (q *queue) log(logger *slog.Logger) {
	for {
		var happened notice
		err := q.call(context.Background(), operation{tag: operationNextNotice, request: nothing{}}, &happened)
		if errors.Is(err, ErrQueueFull) {
			time.Sleep(queueFullPause)
			continue
		} else if err != nil {
			return
		}
		switch happened.kind {
		case noticeKindLeader:
			logger.Info("d-engine: new leader", "node", happened.node, "address", happened.address, "term", happened.term)
		case noticeKindWatchResumed:
			logger.Info("d-engine: a watch resumed after an interruption; no event was lost")
		case noticeKindLeaseLost:
			logger.Warn("d-engine: a lease was lost, and with it any lock or leadership", "lease", uint64(happened.lease))
		case noticeKindRegistration:
			logger.Warn("d-engine: " + happened.text)
		}
	}
}

func (n *notice) read(b []byte) error {
	m, err := readNoticed(b)
	*n = notice{kind: m.kind, node: m.node, address: string(m.address), term: m.term, lease: LeaseID(m.lease)}
	n.text = string(m.text)
	return err
}
