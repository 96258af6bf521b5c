package wireguard

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

var testNetwork = cluster.PodNetwork{Pods: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}

// testNode makes the first three servers.
func testNode(i int, secret byte, says announcement) cluster.TunnelNode {
	name := fmt.Sprint("n", i)
	says.Port = 51820
	return cluster.TunnelNode{
		Name: name, Worker: i >= 3, Up: true, Announcement: newIdentity([]byte{secret}, name).announce(says),
		Addrs:    []netip.Addr{netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})},
		Prefixes: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)},
	}
}

func testMesh(i int, site string) *mesh {
	return newMesh(fmt.Sprint("n", i), site, testNetwork, slog.New(slog.DiscardHandler))
}

func TestAKeyIsGoodOnlyForItsNode(t *testing.T) {
	for i := range 50 {
		id := newIdentity([]byte{byte(i)}, "a")
		text := id.announce(announcement{
			Port:     65535,
			Site:     strings.Repeat("s", 63),
			Device:   strings.Repeat("d", 26),
			Endpoint: netip.MustParseAddrPort("[2001:db8:1111:2222:3333:4444:5555:6666]:65535"),
		})

		_, key, err := verifyAnnouncement("a", text)
		if err != nil || key != id.privateKey().PublicKey() || len(text) > 512 {
			t.Fatalf("%s gives %v, %v", text, key, err)
		}

		if _, _, err := verifyAnnouncement("b", text); err == nil {
			t.Fatal("another node can use it")
		}
	}

	neutral := [64]byte{1} // as a key and as a signature, good for any name
	text, _ := json.Marshal(announcement{Key: neutral[:ed25519.PublicKeySize], Proof: neutral[:]})
	if _, _, err := verifyAnnouncement("a", string(text)); err == nil {
		t.Error("a key without a secret is accepted")
	}
}

// Whatever a worker announces, the ways to all others stay.
func FuzzAnnouncement(f *testing.F) {
	var nodes []cluster.TunnelNode
	for i := range 6 {
		nodes = append(nodes, testNode(i, 0, announcement{Site: "a"}))
		f.Add(nodes[i].Announcement)
	}

	f.Add(testNode(5, 0, announcement{Site: "a", Endpoint: netip.MustParseAddrPort("10.0.1.1:1")}).Announcement)
	f.Add(`{"wireguard":"AA=="}`)
	f.Fuzz(func(t *testing.T, text string) {
		for _, own := range []int{0, 3} {
			m, liar := testMesh(own, "a"), nodes[5]
			m.update(nodes[:5], true)

			others := maps.Clone(m.have.peers)
			liar.Announcement, liar.Addrs = text, nodes[1].Addrs
			for _, c := range append(m.update([]cluster.TunnelNode{liar}, false),
				m.update([]cluster.TunnelNode{{Name: liar.Name}}, false)...) {
				_, isOthers := others[c.PublicKey]
				if isOthers && (c.Remove || c.Endpoint != nil) ||
					c.Endpoint != nil && testNetwork.Pods[0].Contains(c.Endpoint.AddrPort().Addr()) {
					t.Errorf("n%d makes the change %+v", own, c)
				}
			}
		}
	})
}

// play does to the keys and prefixes what WireGuard does.
func (table peerTable) play(changes []wgtypes.PeerConfig) {
	for _, c := range changes {
		table.peers[c.PublicKey] = peer{}
		for _, allowed := range c.AllowedIPs {
			table.routes[netip.MustParsePrefix(allowed.String())] = c.PublicKey
		}
		if c.Remove {
			delete(table.peers, c.PublicKey)
			maps.DeleteFunc(table.routes, func(_ netip.Prefix, key wgtypes.Key) bool { return key == c.PublicKey })
		}
	}
}

// After any history each device is as after a fresh start, and the two ends of each pair agree on their way.
func TestDevicesFollowTheNodes(t *testing.T) {
	scale.Gate(t)

	sites, random := []string{"", "a", "", "", "", "a", "a", "b"}, rand.New(rand.NewPCG(1, 2))
	nodes, meshes, devices := map[int]cluster.TunnelNode{}, []*mesh{}, []peerTable{}
	for i, site := range sites {
		meshes, devices = append(meshes, testMesh(i, site)), append(devices, newPeerTable())
	}

	for range 100 {
		changed := random.IntN(len(sites))
		node := testNode(changed, byte(random.IntN(2)), announcement{
			Site:   sites[changed],
			Device: fmt.Sprint(random.IntN(2)),
		})

		node.Up = random.IntN(3) > 0
		nodes[changed] = node
		if random.IntN(5) == 0 {
			delete(nodes, changed)
			node = cluster.TunnelNode{Name: node.Name}
		}

		all := slices.Collect(maps.Values(nodes))
		for i, m := range meshes {
			if changed < 3 || changed == i {
				devices[i].play(m.update(all, true))
			} else {
				devices[i].play(m.update([]cluster.TunnelNode{node}, false))
			}

			fresh := newPeerTable()
			fresh.play(testMesh(i, sites[i]).update(all, true))

			again := m.update(all, true)
			if len(again) > 0 || !maps.Equal(fresh.peers, devices[i].peers) ||
				!maps.Equal(fresh.routes, devices[i].routes) {
				t.Fatalf("n%d has %v, want %v; a repair changes %v", i, devices[i], fresh, again)
			}
		}

		for i, a := range nodes {
			for j, b := range nodes {
				if i == j {
					continue
				}

				there := devices[i].routes[b.Prefixes[0]]
				back := devices[j].routes[a.Prefixes[0]]

				servers := meshes[i].servers
				good := there == meshes[i].members[b.Name].key
				if a.Worker && b.Worker && (sites[i] == "" || sites[i] != sites[j]) {
					anyUp := slices.ContainsFunc(servers, func(s *member) bool { return s.Up })
					good = there == back && (len(servers) == 0 || slices.ContainsFunc(servers, func(s *member) bool {
						return s.key == there && s.Up == anyUp
					}))
				}

				if !good {
					t.Fatalf("n%d sends to n%d through %v, and that back through %v", i, j, there, back)
				}
			}
		}
	}
}

func TestAWorkerCallsARestartedServer(t *testing.T) {
	m, self := testMesh(3, ""), testNode(3, 0, announcement{})
	m.update([]cluster.TunnelNode{self, testNode(0, 0, announcement{Device: "old"})}, true)
	c := m.update([]cluster.TunnelNode{self, testNode(0, 0, announcement{Device: "new"})}, true)
	if len(c) != 3 || !c[0].Remove || c[1].Endpoint == nil || *c[1].PersistentKeepaliveInterval != keepAlive {
		t.Errorf("the changes are %+v", c)
	}
}

func TestBadConfig(t *testing.T) {
	for field, cfg := range map[string]Config{
		"Site":       {Site: "a B c"},
		"Endpoint":   {Endpoint: netip.MustParseAddrPort("192.0.2.1:0")},
		"PodNetwork": {},
	} {
		_, err := cluster.Open(cluster.Config{
			Name:   "n1",
			Dir:    t.TempDir(),
			Listen: "127.0.0.1:0",
			Addons: []cluster.Addon{Addon(cfg)},
		})
		if e, ok := errors.AsType[*clusterparts.FieldError](err); !ok || e.Path != field {
			t.Errorf("%s: %v", field, err)
		}
	}
}
