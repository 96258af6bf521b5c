package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const reportPrefix = "reports/"

// report is the latest result of one leadership.
type report struct {
	Leader  string `json:"leader"`
	Token   uint64 `json:"token"`   // the fencing number, which rises from leader to leader
	Tickets int64  `json:"tickets"` // of all queues

	// The revisions of the leader's first and last write, which listReports fills in.
	First raftstore.Revision `json:"first,omitempty"`
	Last  raftstore.Revision `json:"last,omitempty"`
}

// reportWhileLeading takes part in the election until ctx ends, and then lets the next copy lead.
func reportWhileLeading(ctx context.Context, store *raftstore.Store, name string, log *slog.Logger) error {
	return store.Lead(ctx, "leader", []byte(name), func(ctx context.Context, held *raftstore.Held) error {
		log.Info("leading", "token", held.Token())
		for {
			if err := writeReport(ctx, store, name, held); err != nil && ctx.Err() == nil {
				log.Warn("cannot write the report", "error", err)
			}

			select {
			case <-time.After(*every):
			case <-ctx.Done():
				return nil
			}
		}
	})
}

func writeReport(ctx context.Context, store *raftstore.Store, name string, held *raftstore.Held) error {
	total, err := countTickets(ctx, store)
	if err != nil {
		return err
	}

	value, err := json.Marshal(report{Leader: name, Token: held.Token(), Tickets: total})
	if err != nil {
		return err
	}

	// The process may have been paused since it counted. If another copy leads by now, the fence refuses the write.
	key := fmt.Sprintf("%s%020d", reportPrefix, held.Token())
	_, err = store.Put(ctx, key, value, raftstore.If(held.Fence()))
	return err
}

// listReports returns the reports in the order of their tokens.
func listReports(ctx context.Context, store *raftstore.Store) ([]report, error) {
	reports := []report{}
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: reportPrefix}) {
		if err != nil {
			return nil, err
		}

		r := report{First: kv.Create, Last: kv.Mod}
		if err := json.Unmarshal(kv.Value, &r); err != nil {
			return nil, fmt.Errorf("decoding %s: %w", kv.Key, err)
		}
		reports = append(reports, r)
	}

	return reports, nil
}
