package scenarios

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

func key(i int) []byte { return []byte(strings.Repeat(string(rune('a'+i)), 32)) }

// rotateKeys rotates the keys twice while members crash and restart with the current keys.
func (w *world) rotateKeys() {
	operator := w.nodes[0]
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()

	// step retries f until all members have confirmed it.
	step := func(what string, f func(context.Context, []byte) error, key []byte) {
		victim := w.nodes[1+w.rng.IntN(len(w.nodes)-1)]
		w.crash(victim)
		for begin := time.Now(); ; w.wait(0, 3*time.Second) {
			err := f(ctx, key)
			w.note("%s: %v", what, err)
			if err == nil {
				break
			}

			missing := (*membership.MissingError)(nil)
			if !errors.As(err, &missing) || time.Since(begin) > 10*time.Minute {
				w.t.Fatalf("%s: %v", what, err)
			}
			if victim.run == nil && time.Since(begin) > 5*time.Second {
				w.open(victim)
			}
		}

		if victim.run == nil {
			w.open(victim)
		}
	}

	for i := range scale.ForRace(2, 1) {
		old, fresh := key(i), key(i+1)
		step("add", operator.run.AddKey, fresh)
		w.keys = [][]byte{old, fresh}
		step("use", operator.run.UseKey, fresh)
		w.keys = [][]byte{fresh, old}

		step("remove", func(ctx context.Context, old []byte) error {
			return errors.Join(operator.run.AddKey(ctx, fresh), operator.run.UseKey(ctx, fresh),
				operator.run.RemoveKey(ctx, old))
		}, old)

		w.keys = [][]byte{fresh}
	}
}

// runOtherCluster runs a second cluster with the same member names and seeds.
func (w *world) runOtherCluster() {
	var all []*membership.Members
	for i, n := range w.nodes {
		h := w.net.Host(fmt.Sprint("stranger", i))
		m, err := membership.Open(membership.Config{
			Name:           n.name,
			Cluster:        "elsewhere",
			Listen:         h.Addr().String() + port,
			Network:        h,
			RejoinInterval: time.Second,
			Seeds:          []string{w.addr(w.nodes[0]), w.addr(n), w.net.Host("stranger0").Addr().String() + port},
		})
		if err != nil {
			w.t.Fatal(err)
		}
		defer m.Close()

		all = append(all, m)
	}

	w.changeAttributes()
	for _, m := range all {
		for _, x := range m.All() {
			own := slices.ContainsFunc(all, func(o *membership.Members) bool { return o.Addr() == x.Addr })
			if !own || len(m.All()) != len(all) {
				w.t.Errorf("a stranger sees %+v", m.All())
			}
		}
	}

	w.awaitConvergence(5 * time.Second) // while the other cluster is running
	if s := w.nodes[0].run.Stats(); s.OtherCluster == 0 {
		w.t.Errorf("no stranger was refused: %+v", s)
	}
}

// damageDirs restarts members with corrupted files. Some have no seeds, so the other members must reconnect to them,
// which would not happen if they had left.
func (w *world) damageDirs() {
	w.wait(15*time.Second, 20*time.Second) // until they have saved their peers
	for _, n := range w.randomNodes(len(w.nodes) - 1) {
		w.crash(n)
		cfg := membership.Config{Name: n.name}
		w.edit(&cfg)
		path := filepath.Join(cfg.Dir, "peers.json")

		b, err := os.ReadFile(path)
		if err != nil || len(b) < 20 {
			w.t.Fatalf("%s has written %q, %v", n.name, b, err)
		}

		switch w.rng.IntN(5) {
		case 0:
			b = b[:w.rng.IntN(len(b))]
		case 1:
			for i := range b {
				b[i] = byte(w.rng.Uint32())
			}
		case 2:
			i := w.rng.IntN(len(b))
			if i == len(`{"version":`) {
				i++ // Open refuses another version: TestDirUnknownVersion
			}
			b[i] ^= 1 << w.rng.IntN(8)
		case 3:
			b = []byte(
				`{"version":1,"cluster":"test","addrs":["10.77.0.200:1","255.255.255.255:65535","[::]:1","","x"]}`,
			)
		case 4:
			b = []byte(`{"version":1,"cluster":"test","addrs":["10.77.0.200:1","255.255.255.255:65535","[::]:1"]}`)
		}

		w.note("the file of %s is %q", n.name, b)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			w.t.Fatal(err)
		}

		w.open(n, func(cfg *membership.Config) {
			if w.rng.IntN(2) == 0 {
				cfg.Seeds = nil
			}
		})

		w.wait(0, 10*time.Second)
	}
}

// closeAnytime closes members from several goroutines while operations are in progress.
func (w *world) closeAnytime() {
	for i := range scale.ForRace(20, 6) {
		n := w.add(fmt.Sprint("guest", i))
		w.open(n)
		var wg sync.WaitGroup

		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		busy := []func(m *membership.Members) error{
			func(m *membership.Members) error { return m.WaitReady(ctx, 100) },
			func(m *membership.Members) error { return m.WaitConverged(ctx) },
			func(m *membership.Members) error { return m.Forget(ctx, "n0") },
			func(m *membership.Members) error { return m.Publish("topic", []byte("text")) },
			func(m *membership.Members) error {
				for _, err := range m.Query(ctx, "topic", nil) {
					if err != nil {
						return err
					}
				}
				return nil
			},
			func(m *membership.Members) error {
				return m.Set(func(a *membership.Attributes) {
					a.Annotations = map[string]string{"a": strings.Repeat("x", 5000)}
				})
			},
			func(m *membership.Members) error { return m.Leave(ctx) },
			func(m *membership.Members) error { return m.Shutdown(ctx) },
			func(m *membership.Members) error { return m.Close() },
		}

		for _, f := range busy {
			d, m := randomDuration(w.rng, 2*time.Second), n.run.Members
			wg.Go(func() { time.Sleep(d); _ = f(m) }) // any error is acceptable
		}

		time.Sleep(randomDuration(w.rng, 2*time.Second))
		w.close(n)
		wg.Wait()
		cancel()
	}
}

// restartWithClockJumps restarts members whose clocks used to be ahead, so the others know a previous boot with a later
// timestamp than the new one. Simulated clocks are always correct, so that boot is injected as memberlist messages.
func (w *world) restartWithClockJumps() {
	victims := w.randomNodes(3) // one member that crashed in every round would be damped for long

	boot := func(ahead time.Duration) string { // in membership's boot ID format
		const code = "0123456789abcdefghijklmnopqrstuv"
		ms, s := uint64(time.Now().Add(ahead).UnixMilli()), []byte(strings.Repeat("0", 16))
		for i := range 9 {
			s[i] = code[ms>>(43-5*i)&31]
		}
		return string(s)
	}

	for i, ahead := range []time.Duration{-20 * 365 * 24 * time.Hour, time.Minute, 30 * 365 * 24 * time.Hour} {
		victim := victims[i]
		w.stopRandomly(victim)
		w.wait(0, 5*time.Second)
		wire, addr := victim.name+"~"+boot(ahead), w.net.Host(victim.host).Addr()
		w.note("there was %s", wire)
		meta := make([]byte, 30)
		meta[0], meta[5] = 1, byte(10*i) // version, and the generation, which orders boots regardless of clocks

		var told []byte
		if err := codec.NewEncoderBytes(&told, &codec.MsgpackHandle{}).Encode(&struct {
			Incarnation     uint32
			Node            string
			Addr, Meta, Vsn []byte
			Port            uint16
		}{1, wire, addr.AsSlice(), meta, []byte{1, 5, 2, 0, 0, 0}, 7946}); err != nil {
			w.t.Fatal(err)
		}

		w.send(append([]byte{packet.AliveMsg}, told...))
		time.Sleep(time.Second)
		for _, n := range w.up() {
			if x, _ := n.run.Member(victim.name); ahead > 0 && !strings.HasSuffix(wire, x.Boot) {
				w.t.Errorf("%s does not know of %s: %s", n.name, wire, brief(x))
			}
		}

		w.wait(0, 20*time.Second)
		w.open(victim)
		w.awaitConvergence(26 * time.Second) // includes 5 s of damping, after two failed boots
		w.wait(0, 20*time.Second)
	}
}

// send sends a memberlist message to every member from outside the cluster.
func (w *world) send(b []byte) {
	p, err := w.net.Host("enemy").ListenPacket(context.Background(), "udp", ":0")
	if err != nil {
		w.t.Fatal(err)
	}
	defer p.Close()

	e := packet.Envelope{Label: "test"}
	for _, n := range w.up() {
		if _, err := p.WriteTo(e.SealPacket(b), net.UDPAddrFromAddrPort(n.run.Addr())); err != nil {
			w.t.Fatal(err)
		}
	}
}

// sendMalformed sends malformed and oversized packets and streams of every type, and checks that nothing changes.
func (w *world) sendMalformed() {
	views := func() (all [][]membership.Member) {
		for _, n := range w.up() {
			all = append(all, n.run.All())
		}
		return all
	}

	time.Sleep(5 * time.Second) // until the members report that their views agree
	before := views()
	e := packet.Envelope{Label: "test"}

	noise := func(most int) []byte {
		b := make([]byte, w.rng.IntN(most))
		for i := range b {
			b[i] = byte(w.rng.Uint32())
		}
		return b
	}

	for range scale.ForRace(300, 30) {
		b := noise(60_000)
		if len(b) > 2 && w.rng.IntN(2) == 0 { // a membership message with random type and name length
			b[0], b[1], b[2] = 8, byte(w.rng.IntN(5)), byte(w.rng.IntN(40))
		}
		w.send(b)
		time.Sleep(time.Millisecond)
	}

	enemy := w.net.Host("enemy")
	for i := range scale.ForRace(150, 24) {
		n := w.up()[i%len(w.nodes)]
		c, err := enemy.DialContext(context.Background(), "tcp", n.run.Addr().String())
		if err != nil {
			w.t.Fatal(err)
		}
		length := []uint32{0, 1, 1 << 20, 2 << 20, math.MaxInt32, math.MaxUint32}[w.rng.IntN(6)]
		body := binary.BigEndian.AppendUint32(e.Header(byte(i%4)), length)
		_, _ = c.Write(slices.Concat(body, noise(200_000))) // the receiver may close the connection
		_ = c.Close()
	}

	time.Sleep(10 * time.Second)
	if after := views(); !reflect.DeepEqual(before, after) {
		w.t.Errorf("before: %+v\nafter: %+v", before, after)
	}
	if s := w.nodes[0].run.Stats(); s.Malformed == 0 {
		w.t.Errorf("nothing was refused: %+v", s)
	}
}
