// Package snapshots connects the call of Session.Snapshot with the registry of the node that makes the call, and with
// the runner on the pod's node. Both are in another module, and nothing here is in their API.
//
// The image travels back within the call. So the pod's node needs no right to write to the registry, and can answer
// only what it was asked.
package snapshots

import (
	"context"
	"io"
)

// Link is one end of the streams between the registry and the runner.
type Link struct {
	io.Reader
	io.Writer
}

// Request is one call of Session.Snapshot.
type Request struct {
	Pod, Container string // "" is the main container
	Name           string
	MaxBytes       int64

	// MayPut returns nil if the caller may write a key of the store. Required.
	MayPut func(key string) error

	// Call calls the pod's runner, which gets link as session.SnapshotOptions.Registry. A runner that keeps its
	// snapshots itself writes nothing, and returns the image's name.
	Call func(ctx context.Context, link Link) (image string, err error)
}

// A Receiver makes the call of a request, and stores what the runner sends. Calls are concurrent.
type Receiver func(context.Context, Request) (image string, err error)
