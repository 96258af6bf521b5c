package api

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// path needs no check, since the session keeps each path and each link within the container.
func (r *request) path() string { return "/" + r.in.PathValue("path") }

func writeFile(ctx context.Context, r *request, box sandbox) error {
	return box.session.WriteFile(ctx, r.path(), r.in.Body, session.WriteOptions{MaxBytes: box.diskLimit()})
}

func readFile(ctx context.Context, r *request, box sandbox) error {
	return box.session.ReadFile(ctx, r.path(), r, session.ReadOptions{})
}

func copyIn(ctx context.Context, r *request, box sandbox) error {
	return box.session.CopyIn(ctx, r.path(), r.in.Body, session.WriteOptions{MaxBytes: box.diskLimit()})
}

func copyOut(ctx context.Context, r *request, box sandbox) error {
	return box.session.CopyOut(ctx, r.path(), r, session.ReadOptions{})
}
