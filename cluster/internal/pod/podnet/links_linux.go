package podnet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
)

// A pod has one end of a veth as its eth0. The machine's end is named after the pod's first address, and once it is
// ready it has all of them as its alias. Nothing but the pod itself and the node process keeps the namespace alive, so
// the kernel removes namespace, link and routes when both have ended, however they did.
const podInterface = "eth0"

type attachedPod struct {
	ns    *netns.NS // its worker closes it
	addrs []netip.Addr
}

func podLinkName(addrs []netip.Addr) string {
	b := addrs[0].As16()
	return fmt.Sprintf("%s%x", podLinkPrefix, b[12:])
}

// podHardwareAddr is that of both ends of a pod's link.
func podHardwareAddr(addrs []netip.Addr) []byte {
	b := addrs[0].As16()
	return append([]byte{0x02, 0x63}, b[12:]...)
}

func podGateway(addr netip.Addr) netip.Addr {
	if addr.Is4() {
		return ResolverAddr(addr)
	}
	return netip.MustParseAddr("fe80::1")
}

func isPodLink(name string) bool {
	return len(name) == len(podLinkPrefix)+8 && strings.HasPrefix(name, podLinkPrefix)
}

func podLinkAlias(addrs []netip.Addr) string { return strings.Trim(fmt.Sprint(addrs), "[]") }

// addrsOfPodLink returns nothing for any other link.
func addrsOfPodLink(link rtnetlink.Link) (addrs []netip.Addr) {
	for word := range strings.FieldsSeq(link.Alias) {
		if addr, err := netip.ParseAddr(word); err == nil && isPodLink(link.Name) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// attachPod returns the pod's namespace, connected. With mayRun, a pod from before a restart may still live in one.
func (p *podNamespaces) attachPod(addrs []netip.Addr, mayRun bool, supply Supplier) (ns *netns.NS, err error) {
	if len(addrs) == 0 {
		return nil, errNoAddress
	}

	name := podLinkName(addrs)
	if mayRun {
		ns, err = p.adoptNamespace(addrs)
		if ns != nil || err != nil {
			return ns, err
		}
	}

	if err := removeLink(p.machine, name); err != nil { // that of a former pod, whose namespace lingers
		return nil, err
	}

	ns, err = newNamespace(supply)
	if err != nil {
		return nil, err
	}

	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()

	if p.carrier.exists() && !p.hasRules {
		return nil, errors.Join(errNoCarrierRules, ns.Close())
	}

	if err := p.connectPod(attachedPod{ns, addrs}); err != nil {
		return nil, errors.Join(err, ns.Close())
	}

	p.attached[name] = attachedPod{ns, addrs}
	return ns, nil
}

func newNamespace(supply Supplier) (*netns.NS, error) {
	supplied, err := supply()
	if err != nil {
		return nil, err
	}
	if supplied == nil {
		return netns.New()
	}
	defer supplied.Close()

	return netns.Prepare(supplied)
}

// adoptNamespace returns the namespace at the other end of the pod's link, or nil if no process is in it or has it
// open.
func (p *podNamespaces) adoptNamespace(addrs []netip.Addr) (*netns.NS, error) {
	var link rtnetlink.Link
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		link, err = c.Link(podLinkName(addrs))
		return err
	})

	if isLinkMissing(err) || err == nil && (link.Alias != podLinkAlias(addrs) || link.PeerNamespace < 0) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()

	id := link.PeerNamespace
	for search := range 3 { // what an earlier search has found, then a quick search, then a thorough one
		if search > 0 {
			p.survivors = p.machine.FindPeers(search > 1)
		}

		path, found := p.survivors[id]
		if !found || p.machine.PeerID(path) != id {
			continue
		}

		ns, err := netns.Open(path)
		switch {
		case err == nil && p.machine.PeerID(ns.Path()) == id:
			p.attached[link.Name] = attachedPod{ns, addrs}
			return ns, nil
		case err == nil:
			ns.Close()
		case p.machine.PeerID(path) == id: // it is there, so a new one would cut the pod off
			return nil, err
		}
	}

	return nil, nil
}

// connectPod returns when the pod's first packet will pass. The caller holds kernelMu.
func (p *podNamespaces) connectPod(pod attachedPod) error {
	name := podLinkName(pod.addrs)
	veth := rtnetlink.Veth{
		Name:         name,
		PeerName:     podInterface,
		MTU:          p.mtu,
		HardwareAddr: podHardwareAddr(pod.addrs),
	}

	// The caller's descriptor may be closed meanwhile, and its number given to another file; a thread in the namespace
	// cannot err.
	err := pod.ns.Do(func() error {
		veth.PeerThread = unix.Gettid()
		return p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { return c.AddVeth(veth) })
	})

	if err != nil {
		return fmt.Errorf("making the link %s: %w", name, err)
	}

	err = p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { return raiseLink(c, name) })
	if err == nil {
		err = pod.ns.WithRouteSocket(func(c *rtnetlink.Conn) error { return configurePodInterface(c, pod.addrs) })
	}

	if err == nil {
		err = p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
			link, err := c.Link(name)
			if err != nil {
				return err
			}
			err = awaitCarrier(c, name)
			for _, addr := range pod.addrs {
				err = errors.Join(err, replaceRoute(c, hostPrefix(addr), routeTarget{link: link.Index}))
			}
			return errors.Join(err, c.SetAlias(link.Index, podLinkAlias(pod.addrs)))
		})
	}

	if err != nil {
		return fmt.Errorf("setting up the link %s: %w", name, errors.Join(err, removeLink(p.machine, name)))
	}

	return nil
}

func configurePodInterface(c *rtnetlink.Conn, addrs []netip.Addr) error {
	link, err := c.Link(podInterface)
	if err != nil {
		return err
	}

	if err := errors.Join(raiseLink(c, podInterface), awaitCarrier(c, podInterface)); err != nil {
		return err
	}

	for _, addr := range addrs {
		// Nobody is asked for the gateway's hardware address. Without one, each peer would take an entry in the
		// neighbour table.
		route := rtnetlink.Route{
			Link:    link.Index,
			Dst:     netip.PrefixFrom(addr, 0).Masked(),
			Gateway: podGateway(addr),
			OnLink:  addr.Is4(),
		}

		added := ignoreErrno(c.AddAddr(hostAddr(link, addr)), unix.EEXIST)
		if err := errors.Join(added, c.ReplaceRoute(route)); err != nil {
			return err
		}

		err := awaitKernel(addr.String(), func() (bool, error) { // IPv6 adds the local route in the background
			found, err := c.LookUpRoute(addr)
			return found.Type == rtnetlink.Local, err
		})

		if err != nil {
			return err
		}
	}

	return nil
}

// awaitCarrier waits until a link sends. The kernel notices in the background that the other end has come up.
func awaitCarrier(c *rtnetlink.Conn, name string) error {
	return awaitKernel(name, func() (bool, error) {
		link, err := c.Link(name)
		return err == nil && link.Sends, err
	})
}

func awaitKernel(what string, ready func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()

	for wait := (retry.Backoff{First: 50 * time.Microsecond, Max: 20 * time.Millisecond}); ; {
		if ok, err := ready(); ok || err != nil {
			return err
		}
		if !retry.Sleep(ctx, wait.Next()) {
			return fmt.Errorf("%s does not come up: %w", what, ctx.Err())
		}
	}
}

// detachPod removes the link of a pod that has stopped.
func (p *podNamespaces) detachPod(addrs []netip.Addr) error {
	name := podLinkName(addrs)
	p.kernelMu.Lock()
	delete(p.attached, name)
	p.kernelMu.Unlock()

	return removeLink(p.machine, name)
}
