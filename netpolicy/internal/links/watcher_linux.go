package links

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// Watcher reads the links of a network namespace, and notices when they change. It has no goroutine. One caller may be
// in Wait, any number in Changed, and one in the other methods.
type Watcher struct {
	requests  *rtnetlink.Conn
	events    *rtnetlink.Conn
	rawEvents syscall.RawConn
	isWanted  func(*Link) bool
	groups    *groupFiles // nil unless the namespace is a node's

	mu      sync.Mutex // held while events are received, which never blocks, so that none is in between
	buffer  []byte
	changed bool
	last    *Map // of the last Read; nil during a Read
}

// Open watches the wanted links of the namespace at a path, or of that of the calling thread. On a node, it
// also watches the links on which pods may bypass the node.
func Open(netns string, isNode bool, isWanted func(*Link) bool) (*Watcher, error) {
	requests, err := rtnetlink.Dial(netns)
	if err != nil {
		return nil, err
	}

	events, err := rtnetlink.Dial(netns, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return nil, errors.Join(err, requests.Close())
	}

	w := &Watcher{
		requests: requests,
		events:   events,
		isWanted: isWanted,
		buffer:   make([]byte, 8<<10),
		changed:  true,
	}

	w.rawEvents, err = events.SyscallConn()
	if err == nil { // without it, the kernel ignores what a listing asks for
		err = requests.SetOption(netlink.GetStrictCheck, true)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("setting up a route socket: %w", err), w.Close())
	}

	if isNode {
		w.groups, err = openGroupFiles(netns)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("opening the lists of multicast groups: %w", err), w.Close())
		}
	}

	return w, nil
}

// Close closes the sockets and files.
func (w *Watcher) Close() error {
	if w.groups != nil {
		w.groups.close()
	}
	return errors.Join(w.requests.Close(), w.events.Close())
}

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

// setChanged makes every route count as a change, until Read knows which matter.
func (w *Watcher) setChanged(changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed, w.last = changed, nil
}

// affectsMap is false for routes to other networks, of which a router may change thousands a second.
func (w *Watcher) affectsMap(datagram []byte) bool {
	events, err := syscall.ParseNetlinkMessage(datagram)
	for _, e := range events {
		if e.Header.Type != unix.RTM_NEWROUTE && e.Header.Type != unix.RTM_DELROUTE {
			return true
		}

		r, err := rtnetlink.ParseRoute(e.Data)
		if err != nil || w.last == nil || w.last.dependsOn(r) {
			return true
		}
	}
	return err != nil
}

func (m *Map) dependsOn(r rtnetlink.Route) bool {
	if m.Links[r.Link] != nil && (r.Dst.IsSingleIP() || !r.Gateway.IsValid()) {
		return true
	}

	for prefix := range m.Prefixes {
		if prefix.Overlaps(r.Dst) {
			return true
		}
	}
	return false
}
