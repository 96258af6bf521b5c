package scenarios

import (
	"context"
	"iter"
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// store is a node, or an outsider. Both must keep the same promises.
type store interface {
	table.Store
	DeleteRange(context.Context, raftstore.Range, ...raftstore.WriteOption) (int, raftstore.Revision, error)
	Txn(context.Context, raftstore.Txn) (raftstore.TxnResult, error)
	History(
		context.Context, raftstore.Range, raftstore.Revision, ...raftstore.WatchOption,
	) iter.Seq2[raftstore.Batch, error]
	Compact(context.Context, raftstore.Revision) error
	Grant(context.Context, time.Duration) (*raftstore.Lease, error)
	Lock(context.Context, string, ...raftstore.HoldOption) (*raftstore.Held, error)
	Revision() raftstore.Revision
	WaitRevision(context.Context, raftstore.Revision) error
	Stats() raftstore.Stats
	Err() error
}

// outsider is a program that uses package client.
type outsider struct {
	*storeclient.Client
	name string
}

func (o *outsider) Stats() raftstore.Stats { return raftstore.Stats{Name: o.name} }
func (o *outsider) Err() error             { return nil }

// In a partition, one outsider still reaches all nodes, and the other only those of the first group.
const roamingOutsider, strandedOutsider = "roaming", "stranded"

func (r *run) openOutsiders(t *testing.T) (closeAll func()) {
	r.outsiders = map[string]store{}
	var all []*storeclient.Client
	for i, name := range []string{roamingOutsider, strandedOutsider} {
		c, err := storeclient.Open(storeclient.Config{
			Servers: []string{r.c.Addr(r.c.Names()[i])}, Network: r.c.Network(name), Timeout: 400 * time.Millisecond,
		})
		if err != nil {
			t.Fatal(err)
		}
		all, r.outsiders[name] = append(all, c), &outsider{c, name}
	}

	return func() {
		for _, c := range all {
			for range c.Stats().Moves {
				r.count("moves of outsiders")
			}
			c.Close()
		}
	}
}

func (r *run) partitionNodes(first, second []string) {
	r.c.Partition(append([]string{roamingOutsider, strandedOutsider}, first...),
		append([]string{roamingOutsider}, second...))
}

// storeNamed returns nil for a node that is down.
func (r *run) storeNamed(name string) store {
	if o := r.outsiders[name]; o != nil {
		return o
	}
	if s := r.c.Node(name); s != nil {
		return s
	}
	return nil
}

func (r *run) pickStore(rng *rand.Rand) store {
	names := append(r.c.Names(), roamingOutsider, strandedOutsider)
	return r.storeNamed(names[rng.Intn(len(names))])
}
