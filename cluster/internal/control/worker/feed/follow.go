package feed

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Config is what an index needs of its server.
type Config struct {
	Server  string
	Mode    state.NetworkMode
	Store   *raftstore.Store
	Pods    *table.Cache[*workload.Pod] // which spares the index decoding them
	Secrets *state.Secrets
	// Patience is how long a worker may be behind and still be waited for.
	Patience time.Duration
}

// ErrEnded means that an index follows the store no more. Another one takes its place.
var ErrEnded = errors.New("cluster: the server has to load the workers' shares again")

// Follow passes a new index to loaded, and keeps it up to date until ctx ends or the store stops. An index that is
// slower than the store's history is only late: it keeps what it has read.
func Follow(ctx context.Context, cfg Config, loaded func(*Index)) error {
	x := newIndex(cfg)
	defer close(x.ended)
	defer x.reached.Close(ErrEnded)

	pending := newBacklog(x)
	announce := sync.OnceFunc(func() { loaded(x) })
	for ev, err := range cfg.Store.Watch(ctx, raftstore.Range{Prefix: workload.Prefix, KeysOnly: true},
		raftstore.ProgressOn(x.progress)) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Reset:
			pending.beginList()
		case strings.HasPrefix(ev.Key, schema.Placements), strings.HasPrefix(ev.Key, schema.Statuses):
			// Many, and in no share.
		case ev.Op == clusterparts.Put:
			pending.noteWrite(ev.Key, ev.Value.Mod)
		case ev.Op == clusterparts.Delete:
			pending.noteWrite(ev.Key, deleted)
		case ev.Op == clusterparts.Synced, ev.Op == clusterparts.Progress:
			isApplied, err := pending.apply(ctx, ev.Revision)
			if err != nil {
				return err
			}
			if isApplied {
				announce()
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// WaitRevision waits until the index has reached a revision. Errors: ErrEnded, and those of the store.
func (x *Index) WaitRevision(ctx context.Context, rev uint64) error {
	if have, _ := x.reached.Get(); have >= rev {
		return nil
	}
	if err := x.cfg.Store.WaitRevision(ctx, rev); err != nil {
		return err
	}
	chans.Signal(x.progress)
	return x.reached.Wait(ctx, rev)
}

func isCompacted(err error) bool { return errors.As(err, new(*raftstore.CompactedError)) }

// readAt returns a key as it was at a revision. It fails with a raftstore.CompactedError only if the history has passed
// that revision, and the key may have changed since.
func (x *Index) readAt(ctx context.Context, key string, rev uint64) (raftstore.KV, error) {
	kv, err := x.cfg.Store.Get(ctx, key, raftstore.AtRevision(rev))
	if isCompacted(err) {
		if latest, missing := x.cfg.Store.Get(ctx, key, raftstore.Local()); missing == nil && latest.Mod <= rev {
			return latest, nil
		}
	}
	return kv, err
}

// readStored returns a row as it was at a revision. A Secret is opened, since its key would open all others.
func (x *Index) readStored(ctx context.Context, key string, rev uint64) (Row, error) {
	kv, err := x.readAt(ctx, key, rev)
	if errors.Is(err, raftstore.ErrNotFound) {
		return Row{Key: key}, nil
	}

	if err != nil || !strings.HasPrefix(key, schema.Secrets) {
		return Row{key, kv.Value, kv.Mod}, err
	}

	return x.openSecret(ctx, kv, rev)
}
