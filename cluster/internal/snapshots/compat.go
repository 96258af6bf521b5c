package snapshots

import "context"

// The released container module finds the Link and Request.MayPut in its contexts.
//
// compat: v0.5.0

type (
	linkKey   struct{}
	clientKey struct{}
)

// SetReceiver gives a *cluster.Node, which this package cannot import, a Receiver that calls [AuthorizePut].
func SetReceiver[Host interface{ SetSnapshotReceiver(Receiver) }](node interface{ Internals() Host }, r Receiver) {
	node.Internals().SetSnapshotReceiver(func(ctx context.Context, q Request) (string, error) {
		if q.MayPut != nil { // that module's tests call ForClient themselves
			ctx = ForClient(ctx, q.MayPut)
		}
		return r(ctx, q)
	})
}

// ReceiverOf returns the Receiver of a *cluster.Node.
func ReceiverOf[Host interface{ SnapshotReceiver() Receiver }](node interface{ Internals() Host }) Receiver {
	return node.Internals().SnapshotReceiver()
}

// WithLink returns the context for a runner whose caller has a registry.
func WithLink(ctx context.Context, link Link) context.Context {
	return context.WithValue(ctx, linkKey{}, link)
}

// LinkOf returns what [WithLink] was given.
func LinkOf(ctx context.Context) (link Link, found bool) {
	link, found = ctx.Value(linkKey{}).(Link)
	return link, found
}

// ForClient returns a context for [AuthorizePut].
func ForClient(ctx context.Context, mayPut func(key string) error) context.Context {
	return context.WithValue(ctx, clientKey{}, mayPut)
}

// AuthorizePut is Request.MayPut.
func AuthorizePut(ctx context.Context, key string) error {
	if mayPut, isSet := ctx.Value(clientKey{}).(func(string) error); isSet {
		return mayPut(key)
	}
	return nil
}
