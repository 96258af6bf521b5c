package glue_test

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// machine has a member and a store, which knows of its peers by gossip alone.
type machine struct {
	members *membership.Members
	store   *raftstore.Store
}

func newNetwork(t *testing.T, seed uint64) *memnet.Net {
	link := memnet.Link{Latency: time.Millisecond, Jitter: time.Millisecond, Loss: 0.01}
	network := memnet.New(memnet.Config{Seed: seed, Link: link})
	t.Cleanup(func() { network.Close() })
	return network
}

func openMember(t *testing.T, name string, host, seed *memnet.Host) *membership.Members {
	members := must(membership.Open(membership.Config{Name: name, Cluster: "test", Network: host,
		Listen: host.Addr().String() + ":7946", Seeds: []string{seed.Addr().String() + ":7946"}}))
	t.Cleanup(func() { members.Close() })
	return members
}

func openStore(t *testing.T, name, advertise string, host *memnet.Host, data *disk.Disk) *raftstore.Store {
	store := must(raftstore.Open(raftstore.Config{Name: name, Dir: "data", FS: data, Network: host,
		Listen: ":7000", Advertise: advertise, BootstrapExpect: 3}))
	t.Cleanup(func() { store.Close() })
	return store
}

func discover(t *testing.T, store *raftstore.Store, members *membership.Members) <-chan error {
	return inBackground(t, func(ctx context.Context) error { return glue.Discover(ctx, store, members) })
}

func boot(t *testing.T, name string, host, seed *memnet.Host, data *disk.Disk) machine {
	members := openMember(t, name, host, seed)
	store := openStore(t, name, glue.Advertise(members), host, data)
	discover(t, store, members)
	return machine{members, store}
}

func TestDiscoverFollowsNewAddressesAndDepartures(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 20) {
		synctest.Test(t, func(t *testing.T) {
			network := newNetwork(t, seed)
			disks := []*disk.Disk{disk.New(), disk.New(), disk.New()}
			bootAll := func(site string) (all []machine) {
				for i, name := range []string{"a", "b", "c"} {
					all = append(all, boot(t, name, network.Host(site+name), network.Host(site+"a"), disks[i]))
				}
				for _, m := range all {
					check(m.store.WaitReady(within(t, time.Minute)))
				}
				return all
			}

			all := bootAll("old-")
			must(all[0].store.Put(t.Context(), "key", nil))
			for _, m := range all {
				m.store.Close()
				m.members.Close()
			}

			all = bootAll("new-")
			check(all[2].members.Leave(t.Context()))
			for ctx := within(t, time.Minute); len(all[0].store.Peers()) != 2; time.Sleep(time.Second) {
				check(ctx.Err())
			}
			all[2].store.Close()

			replacement := boot(t, "c", network.Host("spare"), network.Host("new-a"), disk.New())
			must(replacement.store.Get(within(t, time.Minute), "key"))
		})
	}
}

func TestDiscoverWatchesItsOffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := newNetwork(t, 1).Host("a")
		members := openMember(t, "a", host, host)
		setOffers := func(offers map[string]netip.AddrPort) {
			time.Sleep(time.Second)
			check(members.Set(func(a *membership.Attributes) { a.Offers = offers }))
			time.Sleep(time.Second)
		}

		// A store may be on another network than gossip.
		store := openStore(t, "a", "10.1.1.1:0", host, disk.New())
		result := discover(t, store, members)
		setOffers(nil)
		if got := members.Self().Attributes.Offers["store"]; got != store.Advertised() || len(result) > 0 {
			t.Fatalf("the offer is %v, and Discover has %d results", got, len(result))
		}

		// Gossip does this when the machine loses an address.
		setOffers(map[string]netip.AddrPort{"store": netip.AddrPortFrom(host.Addr(), 7000)})
		wantError(t, <-result, glue.ErrAddrChanged)
		store.Close()

		store = openStore(t, "a", glue.Advertise(members), host, disk.New())
		wantError(t, glue.Discover(within(t, time.Second), store, members), nil)

		result = discover(t, store, members)
		store.Close()
		wantError(t, <-result, clusterparts.ErrClosed)
	})
}

func TestDiscoverRefusesBadArguments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t, 1)
		members := openMember(t, "a", network.Host("a"), network.Host("a"))
		byHostName := openStore(t, "a", "a:7000", network.Host("a"), disk.New())
		stranger := openStore(t, "b", glue.Advertise(members), network.Host("b"), disk.New())

		wantFieldError(t, glue.Discover(t.Context(), nil, members), "store")
		wantFieldError(t, glue.Discover(t.Context(), stranger, nil), "members")
		wantFieldError(t, glue.Discover(t.Context(), stranger, members), "store.Name")
		wantFieldError(t, glue.Discover(t.Context(), byHostName, members), "store.Advertise")
	})
}
