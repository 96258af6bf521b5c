package filecopy

import (
	"context"
	"io"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// Offer sets all functions for files in a backend. They ignore User and Owner, and use the tree only on the calling
// goroutine.
func Offer(b *session.Backend, tree FullTree) {
	c := calls{tree}
	b.WriteFile, b.ReadFile, b.CopyIn, b.CopyOut = c.writeFile, c.readFile, c.copyIn, c.copyOut
	b.Stat, b.ReadDir, b.Watch = c.stat, c.readDir, c.watch
	b.Mkdir, b.Rename, b.RemoveAll = c.mkdir, c.rename, c.removeAll
}

// calls has the functions of a session.Backend.
type calls struct{ tree FullTree }

func (c calls) writeFile(ctx context.Context, path string, content io.Reader, opts session.WriteOptions) error {
	return WriteFile(ctx, c.tree, path, content, opts)
}

func (c calls) readFile(ctx context.Context, path string, to io.Writer, opts session.ReadOptions) error {
	return ReadFile(ctx, c.tree, path, to, opts)
}

func (c calls) copyIn(ctx context.Context, dir string, archive io.Reader, opts session.WriteOptions) error {
	return CopyIn(ctx, c.tree, dir, archive, opts)
}

func (c calls) copyOut(ctx context.Context, path string, to io.Writer, opts session.ReadOptions) error {
	return CopyOut(ctx, c.tree, path, to, opts)
}
