package watch

import (
	"context"
	"iter"

	"github.com/clusterparts/clusterparts"
)

// Feed is a *[Set] for the fields of exported types. Go compiles the methods of a generic struct again in each package
// that can reach it, also through private fields, and an interface has no code.
type Feed[T any] interface {
	Put(key string, v T, rev uint64)
	Delete(key string, rev uint64)
	Sync(rev uint64)
	Synced() (rev uint64, ok bool)
	Get(key string) (v T, ok bool)
	Len() int
	Close(err error)
	Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error]
}
