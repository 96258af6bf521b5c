package setview

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ReportHidden writes an event for each Set and manifest that have one kind and name, of which only the older is shown.
// When one of the two is deleted, it renews the version of the other. It runs until ctx ends or it fails.
func (v *Views) ReportHidden(
	ctx context.Context, r *registry.Registry, store *raftstore.Store, log *slog.Logger,
) error {
	var prefixes []string
	for _, k := range v.shared {
		prefixes = append(prefixes, k.prefixesBelow("")...)
	}

	slices.Sort(prefixes)
	prefixes = slices.Compact(prefixes)
	hidden := &kube.View{
		Name:     "hidden sets",
		Prefixes: prefixes,
		Names:    storage.NamesBelow(prefixes...),
		Read:     v.readHidden,
	}

	return r.Each(ctx, hidden, func(change storage.Event) {
		if change.Old != nil {
			v.uncoverSets(ctx, store, kube.Name{Namespace: change.Old.Meta.Namespace, Name: change.Old.Meta.Name}, log)
		}

		if event := kube.Typed[corev1.Event](change.New); event != nil {
			event.Name = fmt.Sprintf("%s.hidden%x", event.Name, change.New.Version.Revision())
			event.ResourceVersion = ""
			event.FirstTimestamp = metav1.Now()
			event.LastTimestamp = metav1.Now()
			_, _ = r.Create(ctx, v.events, kube.From(event)) // like any event it may be lost, and each write also warns
		}
	})
}

// uncoverSets calls renewVersions until that succeeds or ctx ends. A new run of ReportHidden would not know the name.
func (v *Views) uncoverSets(ctx context.Context, store *raftstore.Store, name kube.Name, log *slog.Logger) {
	pause := retry.Backoff{First: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		err := v.renewVersions(ctx, store, name)
		if err == nil || ctx.Err() != nil {
			return
		}

		log.Warn("renewing the version of a set that was hidden has failed", "set", name.String(), "error", err)
		retry.Sleep(ctx, pause.Next())
	}
}

// renewVersions puts the status of the sets with a name again, unchanged. A set that was hidden appears in a watch with
// the version of the other's deletion, which none of its own rows has. Without a further change, each update that is
// based on that event would be a conflict.
func (v *Views) renewVersions(ctx context.Context, store *raftstore.Store, name kube.Name) error {
	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, k := range v.shared {
			shown, _ := k.findRows(kube.TxReader{Tx: tx}, name)
			if status, err := tx.Get(k.statusPrefix + shown.Key); err == nil { // a missing one is yet to be written
				tx.Put(status.Key, status.Value)
			}
		}
		return nil
	})

	return err
}

// readHidden returns the event, under the name of its object.
func (v *Views) readHidden(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	for _, k := range v.shared {
		if _, hasManifest := r.Get(k.table.Prefix + name.String()); !hasManifest {
			continue
		}

		if shown, hidden := k.findRows(r, name); hidden.Key != "" {
			return kube.EntryOf(kube.From(&corev1.Event{
				ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name},
				InvolvedObject: corev1.ObjectReference{
					APIVersion: k.GroupVersion().String(),
					Kind:       k.Kind,
					Namespace:  name.Namespace,
					Name:       name.Name,
					UID:        kube.UID(shown.Key, shown.Create, ""),
				},
				Type:    corev1.EventTypeWarning,
				Reason:  "NameConflict",
				Message: describeHidden(hidden),
				Count:   1,
				Source:  corev1.EventSource{Component: "apiserver"},
			}), hidden.Create), nil
		}
	}

	return nil, nil
}

func describeHidden(row raftstore.KV) string {
	return schema.DescribeRow(row.Key) + " has the same kind and name; its pods run too, but it is not shown"
}
