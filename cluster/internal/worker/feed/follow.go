package feed

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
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

// Follow passes a new index to loaded, and keeps it up to date until ctx ends or it has fallen behind the store's
// history.
func Follow(ctx context.Context, cfg Config, loaded func(*Index)) error {
	x := newIndex(cfg)
	defer close(x.ended)
	defer x.reached.Close(ErrEnded)

	written := map[string]uint64{} // the revision of each key's last put, or 0
	for ev, err := range cfg.Store.Watch(ctx, raftstore.Range{Prefix: workload.Prefix, KeysOnly: true},
		raftstore.ProgressOn(x.progress)) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Reset:
			return ErrEnded
		case strings.HasPrefix(ev.Key, schema.Placements), strings.HasPrefix(ev.Key, schema.Statuses):
			// Many, and in no share.
		case ev.Op == clusterparts.Put:
			written[ev.Key] = ev.Value.Mod
		case ev.Op == clusterparts.Delete:
			written[ev.Key] = 0
		case ev.Op == clusterparts.Synced, ev.Op == clusterparts.Progress:
			changes, err := x.readChanges(ctx, written, ev.Revision)
			if err != nil {
				return err
			}
			x.applyChanges(changes, ev.Revision)
			if ev.Op == clusterparts.Synced {
				loaded(x)
			}
			written = map[string]uint64{}
		}
	}

	return clusterparts.ErrWatchEnded
}

// readChanges leaves out a value that does not decode, so that the last good one stays, as in the caches. A policy
// counts as its stand-in, which the worker's own cache derives from the same row.
func (x *Index) readChanges(ctx context.Context, written map[string]uint64, rev uint64) ([]change, error) {
	changes := make([]change, 0, len(written))
	for key, mod := range written {
		table, name := splitKey(key)
		decode := rowDecoders[table]
		if mod == 0 || decode == nil {
			changes = append(changes, change{key: key})
			continue
		}

		if table == schema.Pods {
			if err := x.cfg.Pods.WaitRevision(ctx, mod); err != nil {
				return nil, err
			}
			if cached, _ := x.cfg.Pods.Get(name); cached.Revision == mod {
				changes = append(changes, change{key, readPod(cached.Value)})
				continue
			}
		}

		kv, err := x.cfg.Store.Get(ctx, key, raftstore.AtRevision(rev))
		if err != nil {
			return nil, err
		}

		if value, err := decode(kv.Value); err == nil {
			changes = append(changes, change{key, value})
		}
	}

	return changes, nil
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

// readStored returns a row as it was at a revision. A Secret is opened, since its key would open all others.
func (x *Index) readStored(ctx context.Context, key string, rev uint64) (Row, error) {
	kv, err := x.cfg.Store.Get(ctx, key, raftstore.AtRevision(rev))
	if errors.Is(err, raftstore.ErrNotFound) {
		return Row{Key: key}, nil
	}

	if err != nil || !strings.HasPrefix(key, schema.Secrets) {
		return Row{key, kv.Value, kv.Mod}, err
	}

	return x.openSecret(ctx, kv, rev)
}
