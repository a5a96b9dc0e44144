package main

import (
	"context"

	dengine "d-engine.example/d-engine.git/go"
)

func history(ctx context.Context, client *dengine.Client, operation string, with *arguments) (answer, error) {
	keys := dengine.Key(string(with.Key))
	if with.Prefix != nil {
		keys = with.keys()
	}
	options := []dengine.HistoryOption{dengine.WithMaxChanges(with.Limit), dengine.AfterRevision(with.AfterRevision)}
	for _, option := range with.readOptions() {
		options = append(options, option)
	}
	if operation == "history_page" {
		page, err := client.HistoryPage(ctx, keys, with.Cursor, options...)
		if err != nil {
			return nil, err
		}
		found := historyAnswer(page.Changes, page.Begin)
		found["cursor"] = page.Cursor
		return found, nil
	}
	read := client.History(ctx, keys, options...)
	var changes []*dengine.KeyChange
	for change, err := range read.All() {
		if err != nil {
			return nil, err
		}
		changes = append(changes, change)
	}
	begin, err := read.Begin()
	return historyAnswer(changes, begin), err
}

func historyAnswer(changes []*dengine.KeyChange, begin dengine.HistoryBegin) answer {
	all := []any{}
	for _, change := range changes {
		all = append(all, answer{
			"key": text(change.Key), "revision": change.Revision, "kv": keyValue(change.KV),
			"previous": keyValue(change.Previous), "time_ms": max(change.Time.UnixMilli(), 0), "author": change.Author,
			"expired": change.Expired,
		})
	}
	return answer{"changes": all, "begin": answer{"revision": begin.Revision, "time_ms": max(begin.Time.UnixMilli(), 0)}}
}
