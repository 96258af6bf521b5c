package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrHostTaken means that another pod, a route, an Ingress or a route of the Gateway API has a host name.
var ErrHostTaken = errors.New("cluster: the host name is taken")

// hostGuards begins 256 keys. Two transactions that expose the same host write the same key, and so conflict.
const hostGuards = workload.Prefix + "exposing/"

// claimHostTx fails unless the host is free or the pod's own. It takes the host from a pod that has ended for good.
func (e *exposure) claimHostTx(ctx context.Context, tx *raftstore.Tx) error {
	t, host := e.tables, e.route.Hosts[0]
	guard := hostGuards + hashText(host)[:2]
	_, _ = tx.Get(guard) // only for the conflict
	tx.Put(guard, nil)

	// These reads are beside the transaction, which would conflict with the status of every route.
	then := raftstore.AtRevision(tx.Revision())
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: t.Routes.Prefix()}, then) {
		var other workload.Route
		if err == nil && decodeIfMentions(kv.Value, host, &other) && slices.Contains(other.Hosts, host) {
			err = e.displaceRouteTx(tx, other)
		}
		if err != nil {
			return err
		}
	}

	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: t.RouteObjects.Prefix()}, then) {
		if err != nil {
			return err
		}

		var other RouteObject
		if decodeIfMentions(kv.Value, host, &other) && other.routesHost(host) {
			return fmt.Errorf("%w by %s", ErrHostTaken, other.Key())
		}
	}

	return nil
}

// displaceRouteTx takes a route that has the host.
func (e *exposure) displaceRouteTx(tx *raftstore.Tx, other workload.Route) error {
	holder, isOfPod := strings.CutPrefix(other.Owner, schema.Pods)
	if !isOfPod || other.Name != e.route.Name {
		return fmt.Errorf("%w by route %s", ErrHostTaken, other.Key())
	}

	// An error of the store also fails the transaction.
	stored, _ := tx.Get(other.Owner)
	row, _ := e.tables.Pods.GetTx(tx, holder)
	isSpent := row.Value.Status.Taken != nil && row.Value.Finished() && !row.Value.KeepFiles // others can run again

	switch {
	case stored.Create != other.OwnerCreated || row.Value.Status.Stop == workload.Delete || isSpent:
		if other.Key() == e.route.Key() { // its rows are overwritten, so the route's generation goes on counting
			return nil
		}
		return e.tables.unexposeTx(tx, holder, e.route.Hosts[0])
	case holder != e.pod:
		return fmt.Errorf("%w by pod %s", ErrHostTaken, holder)
	}

	return nil
}

// routesHost reports whether an Ingress or a route of the Gateway API names exactly this host.
func (o RouteObject) routesHost(host string) bool {
	type rule struct{ Host string }
	var spec struct {
		Hostnames []string
		Rules     []rule
	}

	_ = json.Unmarshal(o.Spec, &spec) // the gateways do not serve what cannot be read
	return slices.Contains(spec.Hostnames, host) || slices.Contains(spec.Rules, rule{host})
}

// decodeIfMentions decodes a row only if the row may have the word, and reports whether it has done so.
func decodeIfMentions(row []byte, word string, into any) bool {
	return schema.MayMention(row, word) && json.Unmarshal(row, into) == nil
}
