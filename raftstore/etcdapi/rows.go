package etcdapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore"
)

// The server's own rows are at the very end of the key space. Every key from reservedFrom on begins with it, so toRange
// keeps clients out by lowering the end of a range, and counts, limits and watches need no filter.
var (
	reservedFrom = strings.Repeat("\xff", 64)
	accountsKey  = reservedFrom + "accounts"
	membersKey   = reservedFrom + "members"

	errReservedKey = status.Error(codes.InvalidArgument, "etcdapi: keys that begin with 64 bytes 0xff are reserved")
)

const rowVersion = 1

type row[T any] struct {
	Version int
	Value   T
}

// readRow returns the zero value and revision 0 for a row that does not exist.
func readRow[T any](
	ctx context.Context, store *raftstore.Store, key string, opts ...raftstore.ReadOption,
) (*T, raftstore.Revision, error) {
	var r row[T]
	kv, err := store.Get(ctx, key, opts...)
	for errors.As(err, new(*raftstore.CompactedError)) { // a compaction has overtaken the read
		kv, err = store.Get(ctx, key, opts...)
	}

	if errors.Is(err, raftstore.ErrNotFound) {
		return &r.Value, 0, nil
	} else if err != nil {
		return nil, 0, err
	}

	if err = json.Unmarshal(kv.Value, &r); err == nil && r.Version != rowVersion {
		err = fmt.Errorf("%w: it has version %d, and this program reads %d",
			raftstore.ErrVersion, r.Version, rowVersion)
	}

	if err != nil {
		return nil, 0, fmt.Errorf("etcdapi: reading the row of %s: %w", key[len(reservedFrom):], err)
	}

	return &r.Value, kv.Mod, nil
}

// updateRow calls change again whenever another write was quicker. It writes nothing if the row stays as it is.
func updateRow[T any](ctx context.Context, store *raftstore.Store, key string, change func(*T) error) error {
	for {
		value, revision, err := readRow[T](ctx, store, key)
		if err != nil {
			return err
		}

		before, beforeErr := json.Marshal(row[*T]{rowVersion, value})
		if err := change(value); err != nil {
			return err
		}

		after, afterErr := json.Marshal(row[*T]{rowVersion, value})
		if err := errors.Join(beforeErr, afterErr); err != nil || string(after) == string(before) {
			return err
		}
		if _, err := store.Put(ctx, key, after, raftstore.IfRevision(revision)); !errors.Is(err,
			raftstore.ErrConflict) {
			return err
		}
	}
}
