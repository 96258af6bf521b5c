package registry

import (
	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// ForEach calls write for many entries at once, so that they share the store's log entries, and returns the first
// error. That an object has changed or gone meanwhile is none.
func ForEach(entries []*kube.Entry, write func(*kube.Entry) error) error {
	var g errgroup.Group
	g.SetLimit(32)
	for _, e := range entries {
		g.Go(func() error {
			err := retry.CatchPanic(func() error { return write(e) })
			if !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
				return err
			}
			return nil
		})
	}

	return g.Wait()
}
