package cluster

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/addonhost"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// This file has what an addon with a data plane of its own needs of the node.

// DeriveKey returns 32 bytes that follow from the node's own key, Parts.SecretKey, and from a purpose such as an
// addon's name. An addon that encrypts a file with the result protects the file as well as the node protects Secrets.
// The result does not reveal the node's key, and needs no majority. DeriveKey returns nil on a node without a key, such
// as a worker.
func (n *Node) DeriveKey(purpose string) []byte { return n.wiring.deriveKey(purpose) }

func (w *wiring) deriveKey(purpose string) []byte {
	if len(w.parts.SecretKey) == 0 {
		return nil
	}

	// The sizes are valid.
	key, _ := hkdf.Key(sha256.New, w.parts.SecretKey, nil, "clusterparts addon key: "+purpose, 32)
	return key
}

// FetchNamespace adds the services of a namespace to a worker's share. The worker then also has routes to the pods of
// those services, whether or not the worker has a pod in the namespace. A worker keeps the last 512 namespaces that
// it has fetched, also across restarts.
//
// FetchNamespace waits until the worker's data planes have the services, or the attempt has failed; so repeat the call
// from time to time. FetchNamespace returns at once on a server, on a worker that has fetched the namespace, and on a
// worker without a server. The only error is ctx's.
//
// Deprecated: Only this project's addons need this method, and they fetch their namespaces themselves.
func (n *Node) FetchNamespace(ctx context.Context, namespace string) error {
	return n.wiring.fetchNamespace(ctx, namespace)
}

func (w *wiring) fetchNamespace(ctx context.Context, namespace string) error {
	if w.fetch == nil {
		return nil
	}

	fetched := w.fetch(namespace)
	if fetched == nil {
		return nil
	}

	select {
	case <-fetched:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endAddons is for a node that leaves.
func (w *wiring) endAddons(ctx context.Context) []error {
	errs := w.shutDownAddons(ctx)
	return append(errs, w.drainAddonConnections(ctx))
}

func (w *wiring) drainAddonConnections(ctx context.Context) error {
	var errs []error
	for _, a := range slices.Backward(w.attachedAddons()) {
		if a.DrainConnections == nil {
			continue
		}
		if err := retry.CatchPanic(func() error { return a.DrainConnections(ctx) }); err != nil {
			errs = append(errs, fmt.Errorf("cluster: draining the connections of addon %s: %w", a.name, err))
		}
	}

	return errors.Join(errs...)
}

// closeAddon also cleans up after the addon of a node that was forgotten, since no later Open would.
func (w *wiring) closeAddon(a attachedAddon) error {
	err := a.close()
	if errors.Is(w.cause(), raftstore.ErrRemoved) {
		return errors.Join(err, a.remove())
	}
	return err
}

func (w *wiring) removeAddons() (err error) {
	for _, a := range slices.Backward(w.attachedAddons()) {
		err = errors.Join(err, a.remove())
	}
	return err
}

func (a attachedAddon) remove() error {
	if a.Remove == nil {
		return nil
	}
	if err := retry.CatchPanic(a.Remove); err != nil {
		return fmt.Errorf("cluster: removing what addon %s has left: %w", a.name, err)
	}
	return nil
}

// Internals is for this project's own addons. What it returns may change in any release.
func (n *Node) Internals() *addonhost.Host { return n.internals }
