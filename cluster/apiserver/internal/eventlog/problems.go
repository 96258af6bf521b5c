package eventlog

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// problemInterval also lets the problems pass that end by themselves, as when the pod of a claim is placed.
const problemInterval = 2 * time.Second

// RecordRouteProblems stores an event for each new problem of the Ingresses and the objects of the Gateway API, whose
// rows are below prefix. It runs until ctx ends or it fails.
func RecordRouteProblems(ctx context.Context, store *raftstore.Store, prefix string) error {
	return recordProblems(ctx, store, prefix, listRouteProblems)
}

// RecordClaimProblems stores an event for each claim that stays unbound, or that has got one node in place of many. It
// runs until ctx ends or it fails.
func RecordClaimProblems(ctx context.Context, store *raftstore.Store) error {
	return recordProblems(ctx, store, schema.Claims, listClaimProblems)
}

// recordProblems stores the records that list finds for a row, and did not find for the row's version before.
func recordProblems(
	ctx context.Context, store *raftstore.Store, prefix string, list func(raftstore.KV) []record,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	began := store.Revision()
	due, ended := make(chan rowProblem, maxPerWrite), make(chan error, 1)
	go func() {
		defer close(due)
		ended <- followProblems(ctx, store, prefix, began, list, due)
	}()

	err := storeUntold(ctx, store, prefix, began, list)
	if err != nil {
		cancel()
	}

	for first := range due {
		if err != nil || !retry.Sleep(ctx, problemInterval) {
			continue // until the follower has ended
		}

		batch := []rowProblem{first}
		for range min(len(due), maxPerWrite-1) {
			batch = append(batch, <-due)
		}

		if err = storeLasting(ctx, store, batch, list); err != nil {
			cancel()
		}
	}

	if err != nil {
		return err
	}

	return <-ended
}

// rowProblem is a record without its time.
type rowProblem struct {
	key     string
	changed raftstore.Revision
	record
}

// followProblems drops what due has no room for.
func followProblems(
	ctx context.Context, store *raftstore.Store, prefix string, began raftstore.Revision,
	list func(raftstore.KV) []record, due chan<- rowProblem,
) error {
	for batch, err := range store.History(ctx, raftstore.Range{Prefix: prefix}, began+1, raftstore.Prev()) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			if len(due) == cap(due) {
				break
			}

			found := list(change.KV)
			if len(found) > 0 && change.Prev != nil {
				known := list(*change.Prev)
				found = slices.DeleteFunc(found, func(e record) bool { return slices.Contains(known, e) })
			}

			for _, e := range found[:min(len(found), cap(due)-len(due))] {
				due <- rowProblem{change.KV.Key, change.KV.Mod, e}
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// storeUntold stores the newest problems that rows have at a revision, unless they have an event. They may have arisen
// while no server was recording, as between two leaders.
func storeUntold(
	ctx context.Context, store *raftstore.Store, prefix string, rev raftstore.Revision,
	list func(raftstore.KV) []record,
) error {
	var found []rowProblem
	for row, err := range store.Range(ctx, raftstore.Range{Prefix: prefix}, raftstore.AtRevision(rev)) {
		if err != nil {
			return fmt.Errorf("looking for earlier problems below %s: %w", prefix, err)
		}
		for _, e := range list(row) {
			found = append(found, rowProblem{row.Key, row.Mod, e})
		}
	}

	if len(found) == 0 || !retry.Sleep(ctx, problemInterval) {
		return nil
	}

	isTold, err := readTold(ctx, store)
	if err != nil {
		return fmt.Errorf("reading the earlier events: %w", err)
	}

	found = slices.DeleteFunc(found, func(p rowProblem) bool { return isTold[p.record] })
	slices.SortStableFunc(found, func(a, b rowProblem) int { return cmp.Compare(b.changed, a.changed) })
	return storeLasting(ctx, store, found[:min(len(found), maxPerWrite)], list)
}

// readTold returns the records in the batches, without their times.
func readTold(ctx context.Context, store *raftstore.Store) (map[record]bool, error) {
	isTold := map[record]bool{}
	for row, err := range store.Range(ctx, raftstore.Range{Prefix: batchPrefix}) {
		if err != nil {
			return nil, err
		}

		for _, data := range eventsIn(row.Value) {
			var e record
			if json.Unmarshal(data, &e) == nil {
				e.Time = time.Time{}
				isTold[e] = true
			}
		}
	}

	return isTold, nil
}

// storeLasting stores those problems that their rows still have.
func storeLasting(
	ctx context.Context, store *raftstore.Store, batch []rowProblem, list func(raftstore.KV) []record,
) error {
	var lasting []record
	for _, p := range batch {
		if row, err := store.Get(ctx, p.key, raftstore.Local()); err == nil && slices.Contains(list(row), p.record) {
			p.Time = time.Now()
			lasting = append(lasting, p.record)
		}
	}

	return storeRecords(ctx, store, lasting)
}

func listRouteProblems(row raftstore.KV) (all []record) {
	var o state.RouteObject
	if json.Unmarshal(row.Value, &o) != nil {
		return nil
	}

	about := corev1.ObjectReference{
		APIVersion: o.APIVersion,
		Kind:       o.Kind,
		Namespace:  o.Namespace,
		Name:       o.Name,
		UID:        kube.UID(row.Key, row.Create, ""),
	}

	for _, problem := range o.Status.Problems {
		reason, code := "NotFullyServed", cause.OrEarlier(o.Status.Causes[problem], problem)
		if code == cause.NoCertificate {
			reason = "FailedCertificate"
		}

		if code != cause.OtherController {
			all = append(all, record{About: about, Reason: reason, Message: events.Shorten(problem), Warning: true})
		}
	}

	return all
}

func listClaimProblems(row raftstore.KV) []record {
	var c workload.Claim
	if json.Unmarshal(row.Value, &c) != nil || c.Shared || c.Status.Volume != "" {
		return nil
	}

	e := record{Reason: "WaitForFirstConsumer", Message: "waiting for first consumer to be created before binding"}
	switch s := c.Status; {
	case s.Node != "" && c.Modes&workload.ReadWriteMany == 0:
		return nil
	case s.Node != "":
		e.Reason, e.Warning = "SingleNode", true
		e.Message = "the claim asks for ReadWriteMany, and is a directory on " + s.Node + ": all its pods run there"
	case s.Provisioner != "":
		e.Reason = "ExternalProvisioning"
		e.Message = "Waiting for a volume to be created by the external provisioner '" + s.Provisioner + "'"
	case s.Message != "":
		e = record{Reason: "FailedBinding", Message: events.Shorten(s.Message), Warning: true}
	}

	e.About = corev1.ObjectReference{
		APIVersion: "v1",
		Kind:       "PersistentVolumeClaim",
		Namespace:  c.Namespace,
		Name:       c.Name,
		UID:        kube.UID(row.Key, row.Create, ""),
	}

	return []record{e}
}
