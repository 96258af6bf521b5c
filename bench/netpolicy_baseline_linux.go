package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// chainFirewall has a verdict map from pods to the chain of their policy, which looks the other end up in the policy's
// set of peers and the port in a set of ports. It is for ingress and IPv4.
type chainFirewall struct {
	shape    policyShape
	conn     *nftables.Conn
	ns       *os.File
	table    *nftables.Table
	elements int
	sets     []*nftables.Set // of the peers of each policy
	selected [][]int         // pods, by policy
	peers    [][]int         // pods, by policy
	in       map[int][]int   // policies, by the pod that they allow
	like     map[int]int     // pods that were changed
}

func newChainFirewall(ns *netns.NS, s policyShape) (*chainFirewall, error) {
	c, f, err := openNFT(ns)
	if err != nil {
		return nil, err
	}
	return &chainFirewall{shape: s, conn: c, ns: f, sets: make([]*nftables.Set, s.policies),
		selected: make([][]int, s.policies), peers: make([][]int, s.policies), in: map[int][]int{}, like: map[int]int{},
		table: &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "baseline"}}, nil
}

func (f *chainFirewall) Close() error { return errors.Join(f.conn.CloseLasting(), f.ns.Close()) }

// matchSelectors matches every pod against every policy.
func (f *chainFirewall) matchSelectors() error {
	pods := make([]clusterparts.Labels, f.shape.pods)
	for i := range pods {
		pods[i] = f.shape.buildPod(i, i).Labels
	}

	for p := range f.shape.policies {
		object, err := f.shape.buildPolicy(p)
		if err != nil {
			return err
		}

		from := object.Ingress[0].Peers[0].Pods
		for i, labels := range pods {
			if object.PodSelector.Matches(labels) {
				f.selected[p] = append(f.selected[p], i)
			}
			if from.Matches(labels) {
				f.peers[p], f.in[i] = append(f.peers[p], i), append(f.in[i], p)
			}
		}
	}

	return nil
}

// precomputeMatches computes the result of matchSelectors directly from the workload's shape.
func (f *chainFirewall) precomputeMatches() {
	for i := range f.shape.pods {
		f.selected[i%f.shape.policies] = append(f.selected[i%f.shape.policies], i)
	}
	for p := range f.peers {
		for n := range policyPeers {
			f.peers[p] = append(f.peers[p], f.shape.peerPodIndex(p, n))
		}
	}
}

func (f *chainFirewall) loadPolicies(context.Context) error {
	const batch = 200 // policies in a transaction

	f.conn.AddTable(f.table)
	pods, ports, err := f.addSharedSets()
	if err != nil {
		return err
	}

	var verdicts []nftables.SetElement
	for p := range f.shape.policies {
		chain, err := f.addPolicyChain(p, ports)
		if err != nil {
			return fmt.Errorf("adding policy %d: %w", p, err)
		}

		for _, pod := range f.selected[p] {
			verdicts = append(verdicts, nftables.SetElement{
				Key:         policyAddr(pod).AsSlice(),
				VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain.Name},
			})
		}

		isLast := p == f.shape.policies-1
		if isLast {
			f.addBaseChain(pods)
		}

		if isLast || p%batch == batch-1 {
			if err := f.commitBatch(pods, verdicts); err != nil {
				return fmt.Errorf("committing the policies up to %d: %w", p, err)
			}
			verdicts = nil
		}
	}

	return nil
}

// addSharedSets adds the empty verdict map from pods to chains, and the set of the ports that all policies allow.
func (f *chainFirewall) addSharedSets() (pods, ports *nftables.Set, err error) {
	pods = &nftables.Set{
		Table:    f.table,
		Name:     "pods",
		IsMap:    true,
		KeyType:  nftables.TypeIPAddr,
		DataType: nftables.TypeVerdict,
	}
	if err := f.conn.AddSet(pods, nil); err != nil {
		return nil, nil, fmt.Errorf("adding the map of pods: %w", err)
	}

	ports = &nftables.Set{Table: f.table, Name: "ports", KeyType: nftables.TypeInetService}
	allowed := []nftables.SetElement{
		{Key: binary.BigEndian.AppendUint16(nil, policyPortA)},
		{Key: binary.BigEndian.AppendUint16(nil, policyPortB)},
	}
	if err := f.conn.AddSet(ports, allowed); err != nil {
		return nil, nil, fmt.Errorf("adding the set of ports: %w", err)
	}

	return pods, ports, nil
}

// addPolicyChain adds the set of policy p's peers, and a chain that accepts only those peers on the ports.
func (f *chainFirewall) addPolicyChain(p int, ports *nftables.Set) (*nftables.Chain, error) {
	var addrs []nftables.SetElement
	for _, pod := range f.peers[p] {
		addrs = append(addrs, nftables.SetElement{Key: policyAddr(pod).AsSlice()})
	}

	peers := &nftables.Set{Table: f.table, Name: fmt.Sprint("peers", p), KeyType: nftables.TypeIPAddr}
	if err := f.conn.AddSet(peers, addrs); err != nil {
		return nil, err
	}
	f.sets[p] = peers
	f.elements += len(addrs) + len(f.selected[p])

	chain := f.conn.AddChain(&nftables.Chain{Name: fmt.Sprint("policy", p), Table: f.table})
	f.conn.AddRule(&nftables.Rule{Table: f.table, Chain: chain, Exprs: []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4},
		&expr.Lookup{SourceRegister: 1, SetName: peers.Name, SetID: peers.ID},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Lookup{SourceRegister: 1, SetName: ports.Name, SetID: ports.ID},
		&expr.Verdict{Kind: expr.VerdictAccept},
	}})
	f.conn.AddRule(&nftables.Rule{Table: f.table, Chain: chain, Exprs: []expr.Any{
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})

	return chain, nil
}

// commitBatch adds verdicts to the map of pods, and commits the transaction.
func (f *chainFirewall) commitBatch(pods *nftables.Set, verdicts []nftables.SetElement) error {
	// The library does not split a list that is too long for one message.
	for chunk := range slices.Chunk(verdicts, 400) {
		if err := f.conn.SetAddElements(pods, chunk); err != nil {
			return err
		}
	}

	return f.conn.Flush()
}

// addBaseChain adds the base chain: established connections pass, other packets are dispatched by destination pod.
func (f *chainFirewall) addBaseChain(pods *nftables.Set) {
	base := acceptEstablished(f.conn, f.table)
	f.conn.AddRule(&nftables.Rule{Table: f.table, Chain: base, Exprs: []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Lookup{SourceRegister: 1, SetName: pods.Name, SetID: pods.ID, DestRegister: 0, IsDestRegSet: true},
	}})
}

// acceptEstablished adds a chain with the usual first rule of a stateful firewall.
func acceptEstablished(c *nftables.Conn, t *nftables.Table) *nftables.Chain {
	base := c.AddChain(&nftables.Chain{Name: "forward", Table: t, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter})
	c.AddRule(&nftables.Rule{Table: t, Chain: base, Exprs: []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Xor: make([]byte, 4),
			Mask: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
		&expr.Verdict{Kind: expr.VerdictAccept},
	}})

	return base
}

// relabelPod moves the pod from its peer sets to those of the other pod, in one transaction.
func (f *chainFirewall) relabelPod(_ context.Context, pod, other int) error {
	was, ok := f.like[pod]
	if !ok {
		was = pod
	}

	f.like[pod] = other
	element := []nftables.SetElement{{Key: policyAddr(pod).AsSlice()}}
	for _, p := range f.in[was] {
		if err := f.conn.SetDeleteElements(f.sets[p], element); err != nil {
			return err
		}
	}

	for _, p := range f.in[other] {
		if err := f.conn.SetAddElements(f.sets[p], element); err != nil {
			return err
		}
	}

	return f.conn.Flush()
}

// openNFT opens a socket in a namespace, with buffers for large transactions.
func openNFT(ns *netns.NS) (*nftables.Conn, *os.File, error) {
	f, err := os.Open(ns.Path())
	if err != nil {
		return nil, nil, err
	}

	c, err := nftables.New(nftables.AsLasting(), nftables.WithNetNSFd(int(f.Fd())),
		nftables.WithSockOptions(func(c *netlink.Conn) error {
			return errors.Join(c.SetWriteBuffer(64<<20), c.SetReadBuffer(64<<20))
		}))

	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}

	return c, f, nil
}
