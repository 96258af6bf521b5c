package workload

import (
	"context"
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// The keys that takers write begin with the set's store key, so that a client's permissions can name a namespace.
const (
	takeRecordPrefix = schema.Takes       // by owner|ID: the pod's key
	demandPrefix     = Prefix + "takers/" // by owner|call: a demand
)

// takenFromKey is an empty key that exists once a pod has been taken from a set: see continueSeries.
func takenFromKey(owner string) string { return takeRecordKey(owner, "") }

func (t *taker) demandKey() string { return demandPrefix + t.owner + "|" + t.call }

func takeRecordKey(owner, id string) string { return takeRecordPrefix + owner + "|" + id }

// findRecordedTx returns the pod that has the caller's ID, or nil.
func (t *taker) findRecordedTx(tx *raftstore.Tx) (*Pod, error) {
	if t.opts.ID == "" {
		return nil, nil
	}

	record, err := tx.Get(takeRecordKey(t.owner, t.opts.ID))
	if err != nil {
		return nil, ignoreNotFound(err)
	}

	row, err := t.rows.pods.GetTx(tx, string(record.Value))
	if err != nil || !t.isOwnPod(&row.Value) {
		return nil, ignoreNotFound(err)
	}

	return &row.Value, nil
}

// decodeTakenStatus returns nil unless the row is that of a taken pod.
func decodeTakenStatus(row []byte) *PodStatus {
	if !mayHaveMember(row, "taken") {
		return nil
	}
	if _, status := cutTakenStatus(row); status != nil {
		return status
	}

	var p struct {
		Status PodStatus `json:"status"`
	}
	if json.Unmarshal(row, &p) != nil || p.Status.Taken == nil {
		return nil
	}

	return &p.Status
}

// deleteTakeRecordTx is for a pod whose row is about to be removed. Its ID may have another pod by now.
func deleteTakeRecordTx(tx *raftstore.Tx, podKey string) {
	row, _ := tx.Get(podPrefix + podKey) // an error of the store also fails the transaction
	s := decodeTakenStatus(row.Value)
	if s == nil {
		return
	}

	record, _ := tx.Get(takeRecordKey(s.Taken.Set, s.Taken.ID))
	if string(record.Value) == podKey {
		tx.Delete(record.Key)
	}
}

// sweepTakeRecords deletes the records whose pods were removed through the bare store, or by an earlier release.
func sweepTakeRecords(ctx context.Context, env *Env) error {
	for record, err := range env.Store.Range(ctx, raftstore.Range{Prefix: takeRecordPrefix}, raftstore.Local()) {
		if err != nil {
			return err
		}

		pod := string(record.Value)
		if _, exists := env.PodCache.Get(pod); exists || pod == "" {
			continue
		}

		_, err = env.Store.Txn(ctx, raftstore.Txn{
			If:   []raftstore.Cond{{Key: record.Key, Number: record.Mod}, raftstore.Absent(podPrefix + pod)},
			Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: record.Key}},
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// demand says that a caller waits for a pod of a pool.
type demand struct {
	Set string `json:"set"`
	ID  string `json:"id"`
}

const (
	demandRenewal  = 5 * time.Second  // how often a caller that waits writes its demand again
	demandLifetime = 15 * time.Second // after which the leader deletes a demand that was not written again
)

func newDemands(store *raftstore.Store) *table.Table[demand] {
	bySet := table.Index[demand]{Name: ByOwner, Keys: func(d demand) []string { return []string{d.Set} }}
	return table.New(store, demandPrefix, bySet)
}

// writeDemandTx states, renews or ends the caller's demand, and reports whether it has put the demand.
func (t *taker) writeDemandTx(tx *raftstore.Tx, isServed bool) bool {
	if isServed && t.mayDemand {
		tx.Delete(t.demandKey())
	}
	if isServed || t.opts.NoWait || t.source.pool == nil || time.Since(t.demandedAt) < demandRenewal {
		return false
	}

	t.mayDemand = true
	tx.Put(t.demandKey(), encodeTree(demand{Set: t.owner, ID: t.takeID()}))
	return true
}

// withdrawDemand is for a caller that gives up, most likely because ctx has ended.
func (t *taker) withdrawDemand(ctx context.Context) {
	if !t.mayDemand {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 250*time.Millisecond)
	defer cancel()

	_, _ = t.rows.store.Delete(ctx, t.demandKey()) // otherwise the leader does, after demandLifetime
}
