package heartbeat

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// A running node gives out addresses without asking the store. So no node frees another's prefix: each gives up its
// own when it starts, in the transaction that finds the prefix unused.

const (
	apiService = "default/kubernetes"
	rangesPage = "cluster/orchestrator/docs/configuration.md#change-address-ranges"
)

// routesRanges reports whether the ranges decide what a node routes.
func (r *Row) routesRanges() bool { return r.Settings.Mode == string(state.Namespaces) }

// changeRangesTx refuses a server whose ranges leave out addresses that are in use. held are the node's own prefixes.
func (r *Row) changeRangesTx(tx *raftstore.Tx, held []netip.Prefix, isNewServer bool) error {
	if !r.routesRanges() {
		return nil
	}

	// Settings that are missing or cannot be read have no ranges, and are the business of Agreed.PutTx.
	kv, _ := tx.Get(schema.Settings)
	stored, _ := schema.DecodeAgreed(kv.Value)

	if isNewServer {
		if err := r.checkNewServerTx(tx, stored); err != nil {
			return err
		}
	}

	services, err := r.moveOwnServicesTx(tx, stored.Services)
	if err != nil {
		return err
	}

	errs := validation.FieldErrors{Object: "cluster.Config"}
	if len(services) > 0 {
		errs.Addf("PodNetwork.Services", "is %v; the cluster has %v, and these services would lose an address: %s. "+
			"Start with the former ranges, free those addresses, and try again: see %s",
			r.Settings.Services, stored.Services, joinFirst(services), rangesPage)
	}

	// Earlier versions have not stored the ranges of pods.
	if pods := r.listStrandedPodsTx(tx, append(stored.Pods, held...)); len(pods) > 0 {
		errs.Addf("PodNetwork.Pods", "is %v; these pods would lose an address: %s. "+
			"Start with the former ranges, stop those pods, and try again: see %s", r.Pods, joinFirst(pods), rangesPage)
	}

	return errs.Err()
}

// checkNewServerTx keeps a server that has not been given the cluster's settings from renumbering the cluster.
func (r *Row) checkNewServerTx(tx *raftstore.Tx, stored schema.Agreed) error {
	const reason = "is %v; the cluster has %v, and a new server needs the same"

	errs := validation.FieldErrors{Object: "cluster.Config"}
	if len(ipam.FindStranded(tx, stored.Services, r.Settings.Services)) > 0 {
		errs.Addf("PodNetwork.Services", reason, r.Settings.Services, stored.Services)
	}
	if len(ipam.FindStranded(tx, stored.Pods, r.Pods)) > 0 {
		errs.Addf("PodNetwork.Pods", reason, r.Pods, stored.Pods)
	}

	return errs.Err()
}

// choosePrefixesTx leaves a node all its prefixes while the node may still use one that the ranges leave out.
func (r *Row) choosePrefixesTx(tx *raftstore.Tx, held []netip.Prefix, rejoins bool) ([]netip.Prefix, error) {
	if rejoins && len(held) > 0 {
		return held, nil
	}
	if r.routesRanges() && len(r.listStrandedPodsTx(tx, held)) > 0 {
		return held, nil
	}

	return ipam.AllocatePrefixes(tx, r.Pods, r.Settings.NodeBits, r.Node, held)
}

// listStrandedPodsTx describes the pods with an address that is within former, and outside the node's ranges.
func (r *Row) listStrandedPodsTx(tx *raftstore.Tx, former []netip.Prefix) []string {
	if len(ipam.ListUncovered(r.Pods, former)) == 0 {
		return nil
	}

	return listPodsTx(tx, func(p *workload.Pod, addr netip.Addr) bool {
		return !p.HostNetwork && hasAddr(former, addr) && !hasAddr(r.Pods, addr)
	})
}

// listPodsTx describes the unfinished pods with an address that matches. It conflicts with each change of a pod.
func listPodsTx(tx *raftstore.Tx, matches func(*workload.Pod, netip.Addr) bool) (pods []string) {
	for kv := range tx.Range(raftstore.Range{Prefix: schema.Pods}) {
		var p workload.Pod
		if json.Unmarshal(kv.Value, &p) != nil || p.Finished() { // no node runs a row that cannot be read
			continue
		}

		if i := slices.IndexFunc(p.Status.Addrs, func(addr netip.Addr) bool { return matches(&p, addr) }); i >= 0 {
			pods = append(pods, fmt.Sprintf("%s (%v, on %s)", p.Key(), p.Status.Addrs[i], p.Status.Node))
		}
	}

	return pods
}

// moveOwnServicesTx moves the services that the cluster has made for itself into the node's ranges, since they come
// back if the operator deletes them. It describes the services that are still outside.
func (r *Row) moveOwnServicesTx(tx *raftstore.Tx, former []netip.Prefix) (stranded []string, err error) {
	for _, claim := range ipam.FindStranded(tx, former, r.Settings.Services) {
		if claim.Owner != apiService && claim.Owner != schema.DNSService {
			stranded = append(stranded, fmt.Sprintf("%s (%v)", claim.Owner, claim.Addr))
			continue
		}

		pods, err := r.moveServiceTx(tx, claim.Owner)
		if err != nil {
			return nil, fmt.Errorf("cluster: giving the service %s new addresses: %w", claim.Owner, err)
		}
		if len(pods) > 0 {
			stranded = append(stranded, fmt.Sprintf("%s (%v) while any pod runs, such as %s",
				claim.Owner, claim.Addr, pods[0]))
		}
	}

	return stranded, nil
}

// moveServiceTx returns the pods that are in the way: a pod has a service's first address in its environment.
func (r *Row) moveServiceTx(tx *raftstore.Tx, key string) (pods []string, err error) {
	rows := table.New[clusterparts.Service](r.Store, schema.Services)
	row, err := rows.GetTx(tx, key)
	if err != nil {
		return nil, err
	}

	moved := row.Value
	moved.Families, moved.VIPs = nil, nil
	if moved.FamilyPolicy == clusterparts.RequireDualStack {
		moved.FamilyPolicy = clusterparts.PreferDualStack
	}

	if vips := row.Value.VIPs; len(vips) > 0 && hasAddr(r.Settings.Services, vips[0]) {
		moved.VIPs = []netip.Addr{vips[0]}
	} else if pods := listPodsTx(tx, func(*workload.Pod, netip.Addr) bool { return true }); len(pods) > 0 {
		return pods, nil
	}

	// An update may not change the first address, so the service is admitted as a new one.
	admit := ipam.AdmitService(r.Settings.Services)
	if err := admit(tx, key, &row.Value, nil); err != nil {
		return nil, err
	}
	if err := admit(tx, key, nil, &moved); err != nil {
		return nil, err
	}

	return nil, rows.PutTx(tx, key, moved)
}

func hasAddr(ranges []netip.Prefix, addr netip.Addr) bool {
	return ipam.Covers(ranges, netip.PrefixFrom(addr, addr.BitLen()))
}

func joinFirst(texts []string) string {
	const most = 5
	if len(texts) <= most {
		return strings.Join(texts, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(texts[:most], ", "), len(texts)-most)
}
