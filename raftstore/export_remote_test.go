package raftstore

import (
	"context"
	"iter"
)

// ChildrenOfOldServer is Children as it runs against a server of v0.5.0.
func ChildrenOfOldServer(ctx context.Context, r *Remote, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		list := remoteChildren{remote: r, cursor: childCursor{prefix: prefix}, yield: yield}
		if err := list.fetchByRange(ctx); err != nil {
			yield("", err)
		}
	}
}

// ObserveOldServer is Observe as it runs against a server of v0.5.0, and in a client of that version.
func ObserveOldServer(ctx context.Context, r *Remote, name string) iter.Seq2[Leader, error] {
	return r.observeByWatch(ctx, name, nil)
}
