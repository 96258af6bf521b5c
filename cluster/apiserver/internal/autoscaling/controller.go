// Package autoscaling does the parts of a HorizontalPodAutoscaler's work that need the API.
//
// Package workload scales sets, also without an API server. For a set, the controller only fetches custom and external
// metrics, and stores them for workload. Any other target it scales itself, with workload's algorithm. Both write a
// schema.Report, from which the status and the events follow.
package autoscaling

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	autoscalingv2 "k8s.io/api/autoscaling/v2"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/supervise"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Controller runs on one server.
type Controller struct {
	Registry *registry.Registry
	Store    *raftstore.Store
	Types    kube.Catalog
	// API serves all kinds, also the aggregated ones.
	API    kube.Handler
	Pods   *podview.Pods
	Usage  func(ctx context.Context, prefix string) ([]workload.Usage, error)
	Logger *slog.Logger
}

// autoscaler is one version of a row. It does not change.
type autoscaler struct {
	row       raftstore.KV // without its Value
	name      kube.Name
	spec      autoscalingv2.HorizontalPodAutoscalerSpec // without Metrics if it was written as v1
	autoscale workload.Autoscale
	isValid   bool
}

func decodeAutoscaler(row raftstore.KV) *autoscaler {
	a := &autoscaler{row: row, name: kube.ParseName(strings.TrimPrefix(row.Key, keys.Autoscalers))}
	a.row.Value = nil

	var manifest autoscalingv2.HorizontalPodAutoscaler
	autoscale, err := workload.AutoscaleFromManifest(row.Value)
	if err == nil && json.Unmarshal(row.Value, &manifest) == nil { // otherwise workload reports the row
		a.spec, a.autoscale, a.isValid = manifest.Spec, autoscale, true
	}

	return a
}

func (a *autoscaler) isForeign() bool { return keys.IsForeignTarget(a.spec.ScaleTargetRef.APIVersion) }

func (a *autoscaler) needsAPI() bool {
	return a.isValid && (a.isForeign() || slices.ContainsFunc(a.spec.Metrics, isFetched))
}

// targetID is the same for all versions of a kind.
type targetID struct {
	kind schema.GroupKind
	name kube.Name
}

func (a *autoscaler) targetID() targetID {
	ref := a.spec.ScaleTargetRef
	kind := schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind).GroupKind()
	return targetID{kind, kube.Name{Namespace: a.name.Namespace, Name: ref.Name}}
}

// Run keeps a worker for each autoscaler that needs the API, until ctx ends or something fails.
func (c *Controller) Run(ctx context.Context) error {
	workers := supervise.Group{Failed: func(key string, err error) {
		c.Logger.Warn("an autoscaler has failed, and begins again", "autoscaler", key, "error", err)
	}}
	defer workers.Stop()

	rows := &kube.View{Name: "rows of autoscalers", Prefixes: []string{keys.Autoscalers}}
	var known map[string]*autoscaler
	return c.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		all, err := c.listAutoscalers(ctx, known)
		if err != nil {
			return nil, fmt.Errorf("listing the autoscalers: %w", err)
		}

		known = all
		workers.Keep(ctx, c.planWorkers(all))
		return []*kube.View{rows}, c.dropFetched(ctx, all)
	})
}

// listAutoscalers decodes only the rows that have changed. It returns them by their store keys.
func (c *Controller) listAutoscalers(
	ctx context.Context, known map[string]*autoscaler,
) (map[string]*autoscaler, error) {
	all := map[string]*autoscaler{}
	for row, err := range c.Store.Range(ctx, raftstore.Range{Prefix: keys.Autoscalers}, raftstore.Local()) {
		if err != nil {
			return nil, err
		}

		a := known[row.Key]
		if a == nil || a.row.Mod != row.Mod {
			a = decodeAutoscaler(row)
		}

		all[row.Key] = a
	}

	return all, nil
}

// planWorkers lets the first by name of several autoscalers scale their target, as workload does.
func (c *Controller) planWorkers(all map[string]*autoscaler) map[string]supervise.Task {
	api := inprocess.ForController(rbac.Autoscaler, c.API)
	tasks := map[string]supervise.Task{}
	taken := map[targetID]bool{}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		a := all[key]
		if !a.needsAPI() {
			continue
		}

		w := &worker{Controller: c, autoscaler: a, api: newAPI(api), hasRival: taken[a.targetID()]}
		taken[a.targetID()] = true

		id := fmt.Sprintf("%s of revision %d", a.name, a.row.Mod)
		if w.hasRival {
			id += ", which shares its target"
		}

		tasks[id] = w.run
	}

	return tasks
}

// dropFetched deletes the rows that no worker writes.
func (c *Controller) dropFetched(ctx context.Context, all map[string]*autoscaler) error {
	fetched := raftstore.Range{Prefix: keys.FetchedPrefix, KeysOnly: true}
	for row, err := range c.Store.Range(ctx, fetched, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("listing the fetched metrics: %w", err)
		}
		if a := all[strings.TrimPrefix(row.Key, keys.FetchedPrefix)]; a != nil && a.needsAPI() {
			continue
		}

		if _, err := c.Store.Delete(ctx, row.Key); err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return fmt.Errorf("deleting %s: %w", row.Key, err)
		}
	}

	return nil
}
