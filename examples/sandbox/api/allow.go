package api

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// wholeInternet is the entry of an allow list for all addresses outside the fence, and all public names.
const wholeInternet = "*"

// allTraffic is the entry of a deny list that closes the whole internet, in both families.
const allTraffic = "0.0.0.0/0"

// network says where a sandbox may connect to.
type network struct {
	Allow []string `json:"allow,omitempty"` // names, networks and wholeInternet
	// Deny has networks that are cut out of wholeInternet, and out of no other entry. 0.0.0.0/0 covers IPv6 too.
	Deny []string `json:"deny,omitempty"`
}

func (s spec) network() network { return network{Allow: s.Allow, Deny: s.Deny} }

// network returns the lists as they are now.
func (r record) network() network {
	if r.Network != nil {
		return *r.Network
	}
	return r.Spec.network()
}

func (n network) rules() (rules []netpolicy.ClusterRule, _ error) {
	listed := slices.DeleteFunc(slices.Clone(n.Allow), func(entry string) bool { return entry == wholeInternet })
	if len(n.Allow)-len(listed) > 1 {
		return nil, invalid("allow", "has %q more than once", wholeInternet)
	}

	allowed, err := parseAllowList(listed)
	if err != nil {
		return nil, err
	}
	denied, err := parseDenyList(n.Deny)
	if err != nil {
		return nil, err
	}

	add := func(action netpolicy.Action, peers ...netpolicy.ClusterPeer) {
		if len(peers) > 0 {
			rules = append(rules, netpolicy.ClusterRule{Action: action, Peers: peers})
		}
	}

	add(netpolicy.Accept, allowed...)
	if slices.Contains(n.Allow, wholeInternet) && !slices.Contains(n.Deny, allTraffic) {
		add(netpolicy.Deny, denied...)
		add(netpolicy.Accept, netpolicy.ClusterPeer{Networks: prefixes("0.0.0.0/0", "::/0")})
	}

	return rules, nil
}

// parseAllowList leaves the syntax of names to the policy's validation.
func parseAllowList(allow []string) (peers []netpolicy.ClusterPeer, _ error) {
	if len(allow) > maxListed {
		return nil, invalid("allow", "has %d entries; must have at most %d", len(allow), maxListed)
	}

	for _, entry := range allow {
		if prefix, err := netip.ParsePrefix(entry); err == nil {
			peers = append(peers, netpolicy.ClusterPeer{Networks: []netip.Prefix{prefix.Masked()}})
			continue
		}
		if addr, err := netip.ParseAddr(entry); err == nil {
			return nil, invalid("allow", "has an address; write it as %s", netip.PrefixFrom(addr, addr.BitLen()))
		}

		// Such names would let a sandbox list the cluster's services.
		name := strings.ToLower(strings.TrimSuffix(entry, "."))
		if strings.HasSuffix(name, ".local") || strings.HasSuffix(name, ".arpa") {
			return nil, invalid("allow", "has %.80q; must have no name in .local or .arpa", entry)
		}

		peers = append(peers, netpolicy.ClusterPeer{DomainNames: []string{name}})
	}

	return peers, nil
}

func parseDenyList(deny []string) (peers []netpolicy.ClusterPeer, _ error) {
	if len(deny) > maxListed {
		return nil, invalid("deny", "has %d entries; must have at most %d", len(deny), maxListed)
	}

	for _, entry := range deny {
		prefix, err := netip.ParsePrefix(entry)
		if err != nil || prefix.Addr().Is4In6() {
			return nil, invalid("deny", "has %.80q; must have only networks, such as 192.0.2.0/24", entry)
		}
		peers = append(peers, netpolicy.ClusterPeer{Networks: []netip.Prefix{prefix.Masked()}})
	}

	return peers, nil
}

// allowTx gives a pod its lists. The policy has no subject, so it applies to the pod that owns it.
func (s *Service) allowTx(tx *raftstore.Tx, pod workload.Pod, lists network) error {
	rules, err := lists.rules()
	if err != nil {
		return err
	}

	name := namespace + "-" + pod.Name
	if len(rules) == 0 {
		return s.node.ClusterPolicies.DeleteTx(tx, name)
	}

	err = s.node.ClusterPolicies.PutTx(tx, name, netpolicy.ClusterPolicy{
		Owner:    pod.OwnerKey(),
		Tier:     netpolicy.Admin,
		Priority: allowPriority,
		Egress:   rules,
	})
	if field, isInvalid := errors.AsType[*clusterparts.FieldError](err); isInvalid {
		return invalid("allow", "%s", field.Reason)
	}

	return err
}

// awaitNode waits until the sandbox's node enforces a revision. A node that gets the sandbox later does that before the
// sandbox starts.
func (b sandbox) awaitNode(ctx context.Context, rev raftstore.Revision) error {
	if b.pod.Status.Node == "" {
		return nil
	}

	err := cluster.WaitNodeRevision(ctx, b.owner.node, b.pod.Status.Node, rev)
	return b.explain(ctx, err)
}

// setNetwork replaces the lists, and returns when they are enforced, also for the connections that are open.
func (b sandbox) setNetwork(ctx context.Context, lists network) error {
	if err := b.requireReachable(); err != nil {
		return err
	}
	if err := b.awaitNode(ctx, 0); err != nil { // nothing is stored that the node could not enforce
		return err
	}

	var changed sandbox
	rev, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		now.Network = &lists
		changed = *now
		return b.owner.allowTx(tx, now.pod, lists)
	})
	if err != nil {
		return err
	}

	return changed.awaitNode(ctx, rev)
}

func showAllowList(_ context.Context, r *request, box sandbox) error {
	return r.reply(map[string][]string{"allow": append([]string{}, box.network().Allow...)})
}

func replaceAllowList(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		Allow []string `json:"allow"`
	}
	if err := r.decode(&body); err != nil {
		return err
	}
	if body.Allow == nil {
		return invalid("allow", "is required; [] allows nothing")
	}

	fence, err := r.node.ClusterPolicies.Get(ctx, namespace)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the closed networks: %w", err)
	}

	if err := box.setNetwork(ctx, network{Allow: body.Allow}); err != nil {
		return err
	}

	answer := map[string]any{"allow": body.Allow}
	if closed := findClosedEntries(fence.Value, body.Allow); len(closed) > 0 {
		answer["warning"] = "these networks stay closed to all sandboxes: " + strings.Join(closed, ", ")
	}

	return r.reply(answer)
}
