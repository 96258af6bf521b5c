package links

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// Watcher reads the links of a network namespace, and notices when they change. It has no goroutine. One caller may be
// in Wait, and another in the other methods.
type Watcher struct {
	blankSince map[uint32]time.Time // the blank ports of the last Read, by index; nil before the first

	requests        *rtnetlink.Conn
	events          *rtnetlink.Conn
	rawEvents       syscall.RawConn
	filteredBridges func() (map[string][2]bool, error)

	mu       sync.Mutex // held while events are received, which never blocks, so that none is in between
	buffer   []byte
	changed  bool
	networks []netip.Prefix // on a link, as of the last Read
}

// Open watches the namespace at a path, or that of the calling thread. filteredBridges returns Link.Filtered by name.
func Open(netns string, filteredBridges func() (map[string][2]bool, error)) (*Watcher, error) {
	requests, err := rtnetlink.Dial(netns)
	if err != nil {
		return nil, err
	}

	events, err := rtnetlink.Dial(netns, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
	if err != nil {
		return nil, errors.Join(err, requests.Close())
	}

	w := &Watcher{
		requests:        requests,
		events:          events,
		filteredBridges: filteredBridges,
		buffer:          make([]byte, 8<<10),
		changed:         true,
	}

	w.rawEvents, err = events.SyscallConn()
	if err == nil { // without it, the kernel ignores what a listing asks for
		err = requests.SetOption(netlink.GetStrictCheck, true)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("setting up a route socket: %w", err), w.Close())
	}

	return w, nil
}

// Close closes the sockets.
func (w *Watcher) Close() error { return errors.Join(w.requests.Close(), w.events.Close()) }

// Changed reports whether a link or route has changed since the last Read began. It includes every change that was
// complete before the call.
func (w *Watcher) Changed() (changed bool) {
	_ = w.rawEvents.Control(func(fd uintptr) { changed = w.receiveEvents(fd) }) // fails only after Close
	return changed
}

// Wait returns nil once Changed is true, or an error when ctx ends.
func (w *Watcher) Wait(ctx context.Context) error {
	_ = w.events.SetReadDeadline(time.Time{})

	interrupted := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		_ = w.events.SetReadDeadline(time.Now())
		close(interrupted)
	})

	err := w.rawEvents.Read(w.receiveEvents)
	if !stop() {
		<-interrupted // or it would interrupt the next call
	}
	return err
}

// receiveEvents empties the socket, and returns w.changed.
func (w *Watcher) receiveEvents(fd uintptr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	for {
		n, _, err := unix.Recvfrom(int(fd), w.buffer, unix.MSG_DONTWAIT)
		switch {
		case err == nil:
			w.changed = w.changed || w.affectsMap(w.buffer[:n])
		case errors.Is(err, unix.ENOBUFS): // events were lost
			w.changed = true
		case !errors.Is(err, unix.EINTR):
			return w.changed
		}
	}
}

func (w *Watcher) setChanged(changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed = changed
}

// watchNetworks makes each route within a link's network count as a change.
func (w *Watcher) watchNetworks(routes []Route) {
	var networks []netip.Prefix
	for _, r := range routes {
		if r.Link != "" && !r.Dst.IsSingleIP() {
			networks = append(networks, r.Dst)
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed = w.changed || !slices.Equal(networks, w.networks) // events in a new one were ignored during the listing
	w.networks = networks
}

// affectsMap is false for routes to other networks, of which a router may change thousands a second.
func (w *Watcher) affectsMap(datagram []byte) bool {
	events, err := syscall.ParseNetlinkMessage(datagram)
	for _, e := range events {
		if e.Header.Type != unix.RTM_NEWROUTE && e.Header.Type != unix.RTM_DELROUTE {
			return true
		}

		r, err := rtnetlink.ParseRoute(e.Data)
		if err != nil || isDefault(r) || leadsToNeighbours(r) || isUnreachable(r) {
			return true
		}
		if slices.ContainsFunc(w.networks, r.Dst.Overlaps) {
			return true
		}
	}
	return err != nil
}
