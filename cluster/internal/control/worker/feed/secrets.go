package feed

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// openSecret returns the row of a Secret with its values. sealed is the stored row at the revision.
func (x *Index) openSecret(ctx context.Context, sealed raftstore.KV, rev uint64) (Row, error) {
	if row, isKnown := x.opened.get(sealed); isKnown {
		return row, nil
	}

	name := strings.TrimPrefix(sealed.Key, schema.Secrets)
	secret, err := x.cfg.Secrets.Get(ctx, name, raftstore.AtRevision(rev))
	if errors.Is(err, state.ErrSecretLocked) || errors.As(err, new(*table.DecodeError)) {
		return Row{sealed.Key, []byte(lockedSecret), sealed.Mod}, nil
	}
	if err != nil {
		return Row{}, err
	}

	value, _ := json.Marshal(map[string]state.Secret{"opened": secret.Value}) // plain fields
	row := Row{sealed.Key, value, sealed.Mod}
	x.opened.put(row)
	return row, nil
}

// openedSecrets has the Secrets that were opened last. Opening one costs two key exchanges, and the pods of a set take
// the same Secret to many workers. The zero value is empty, and is safe for concurrent use.
type openedSecrets struct {
	mu    sync.Mutex
	rows  map[string]Row // by store key
	bytes int
}

const maxOpenedBytes = 2 << 20

func (o *openedSecrets) get(sealed raftstore.KV) (_ Row, isKnown bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	row, found := o.rows[sealed.Key]
	return row, found && row.Mod == sealed.Mod
}

func (o *openedSecrets) put(row Row) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.rows == nil || o.bytes > maxOpenedBytes {
		o.rows, o.bytes = map[string]Row{}, 0
	}

	o.rows[row.Key] = row
	o.bytes += len(row.Key) + len(row.Value)
}
