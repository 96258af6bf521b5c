package glue

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/storeoffer"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrAddrChanged means that the machine has moved away from the address that its store advertises. A store keeps its
// address while it is open. Close the store and open it with a new result of [Advertise], or restart the program.
var ErrAddrChanged = errors.New("glue: the machine's address has changed")

// Advertise returns the Config.Advertise of a store that listens on a wildcard: the IP address that gossip has chosen
// for the member, and port 0, which stands for the port that the store binds. On a machine with several networks,
// choose the address with the member's own Config.Advertise. For nil the result is "".
func Advertise(members *membership.Members) string {
	if members == nil {
		return ""
	}
	return netip.AddrPortFrom(members.Self().Addr.Addr(), 0).String()
}

// Discover offers the store's address by gossip, as Attributes.Offers["store"], and passes the members with such an
// offer to [raftstore.Store.Discover]. The store then needs no Join, finds peers that restart at other addresses,
// spreads its voters by [clusterparts.LabelZone], and removes a peer whose member has Left. A member that has failed or
// stopped remains a peer. A member can offer only one store. The store's founders wait for gossip's seeds, and
// its Shutdown after Members.Leave retires it. Members.Forget removes a peer even if gossip no longer knows it.
//
// Discover returns nil when ctx ends. Otherwise Discover returns [ErrAddrChanged], the reason why the store or the
// member stopped, or an error of Members.Set. The error has a *clusterparts.FieldError if the store and the member have
// different names, or if the store advertises a host name, which gossip cannot carry.
func Discover(ctx context.Context, store *raftstore.Store, members *membership.Members) error {
	if err := checkSameNode("glue.Discover", store, members); err != nil {
		return err
	}

	store.SetDiscoveryStatus(func() raftstore.DiscoveryStatus { return storeoffer.DiscoveryStatus(members) })
	if err := offerStore(store, members); err != nil {
		return err
	}

	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return store.Discover(running, clusterparts.Map(members.Watch, storeoffer.MemberToPeer)) })
	group.Go(func() error { return store.Discover(running, watchForgotten(members)) })
	group.Go(func() error { return watchOwnOffer(running, store, members) })

	err := group.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// watchForgotten reports the forgotten peers that the watch of members lacks. It is no full list, so it never syncs.
func watchForgotten(members *membership.Members) clusterparts.Watch[raftstore.Peer] {
	type event = clusterparts.Event[raftstore.Peer]

	return func(ctx context.Context) iter.Seq2[event, error] {
		return func(yield func(event, error) bool) {
			for name, err := range members.Forgotten(ctx) {
				member, _ := members.Member(name)
				if _, isReported := storeoffer.MemberToPeer(member); isReported {
					continue
				}

				gone := event{Op: clusterparts.Put, Key: name, Value: raftstore.Peer{Name: name, Gone: true}}
				if !yield(gone, err) {
					return
				}
			}
		}
	}
}

func checkSameNode(call string, store *raftstore.Store, members *membership.Members) error {
	errs := validation.FieldErrors{Object: call}
	switch {
	case store == nil:
		errs.Add("store", "is nil")
	case members == nil:
		errs.Add("members", "is nil")
	case store.Stats().Name != members.Self().Name:
		errs.Addf("store.Name", "is %q; must be the member's name, %q", store.Stats().Name, members.Self().Name)
	case !store.Advertised().IsValid():
		errs.Addf("store.Advertise", "is %q; must be an IP address and a port", store.AdvertisedHost())
	}
	return errs.Err()
}

func offerStore(store *raftstore.Store, members *membership.Members) error {
	err := members.Set(func(a *membership.Attributes) { storeoffer.Add(a, store.Advertised()) })
	if err != nil {
		return fmt.Errorf("glue: offering the store's address by gossip: %w", err)
	}
	return nil
}

// watchOwnOffer keeps the store on offer, until the store's address is of no more use.
func watchOwnOffer(ctx context.Context, store *raftstore.Store, members *membership.Members) error {
	for _, err := range members.Watch(ctx) {
		if err != nil {
			return fmt.Errorf("glue: watching the members: %w", err)
		}

		self := members.Self() // the event may be older than the offer
		if hasMoved(self, store.Addr(), store.Advertised()) {
			return fmt.Errorf("%w from %v to %v", ErrAddrChanged, store.Advertised().Addr(), self.Addr.Addr())
		}

		// The program may have replaced all its offers.
		if _, isOffered := self.Attributes.Offers[storeoffer.Name]; !isOffered {
			if err := offerStore(store, members); err != nil {
				return err
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// hasMoved reports whether a store that listens and advertises as given would now be opened at another address.
func hasMoved(self membership.Member, listening, advertised netip.AddrPort) bool {
	// Gossip uses loopback on a machine that has no address yet.
	if listening.Addr().IsUnspecified() && advertised.Addr().IsLoopback() {
		return !self.Addr.Addr().IsLoopback()
	}

	// Gossip moves an offer once the machine has lost the offer's address.
	offer := self.Attributes.Offers[storeoffer.Name].Addr()
	return offer != advertised.Addr() && offer == self.Addr.Addr()
}
