// Package snapshots connects the call of Session.Snapshot with the registry of the node that makes the call, and with
// the runner on the pod's node. Both are in another module, and nothing here is in their API.
//
// The image travels back within the call. So the pod's node needs no right to write to the registry, and can answer
// only what it was asked.
package snapshots

import (
	"context"
	"io"
	"sync/atomic"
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

	// Call calls the pod's runner, for which [LinkOf] then returns the streams of link. A runner that keeps its
	// snapshots itself writes nothing, and returns the image's name.
	Call func(ctx context.Context, link Link) (image string, err error)
}

// A Receiver makes the call of a request, and stores what the runner sends. Calls are concurrent.
type Receiver func(context.Context, Request) (image string, err error)

// Slot holds the Receiver of a node. A type embeds a Slot to have one without an exported field or method.
type Slot struct{ receiver atomic.Value }

func (s *Slot) snapshotSlot() *Slot { return s }

// Holder is a type that embeds a [Slot].
type Holder interface{ snapshotSlot() *Slot }

// SetReceiver gives a node its Receiver.
func SetReceiver(node Holder, r Receiver) { node.snapshotSlot().receiver.Store(r) }

// ReceiverOf returns nil if the node is nil or has no Receiver.
func ReceiverOf(node Holder) Receiver {
	if node == nil {
		return nil
	}

	r, _ := node.snapshotSlot().receiver.Load().(Receiver)
	return r
}

type (
	linkKey   struct{}
	clientKey struct{}
)

// WithLink returns the context for a runner whose caller has a registry.
func WithLink(ctx context.Context, link Link) context.Context {
	return context.WithValue(ctx, linkKey{}, link)
}

// LinkOf returns what [WithLink] was given.
func LinkOf(ctx context.Context) (link Link, found bool) {
	link, found = ctx.Value(linkKey{}).(Link)
	return link, found
}

// ForClient returns the context for a call that a server makes for a client. mayPut returns nil if the client may write
// a key of the store.
func ForClient(ctx context.Context, mayPut func(key string) error) context.Context {
	return context.WithValue(ctx, clientKey{}, mayPut)
}

// AuthorizePut returns nil if the caller may write a key of the store, as the server's own program always may.
func AuthorizePut(ctx context.Context, key string) error {
	if mayPut, isClient := ctx.Value(clientKey{}).(func(string) error); isClient {
		return mayPut(key)
	}
	return nil
}
