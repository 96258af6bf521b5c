package membership_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// Garbage input, with or without a valid envelope, changes no member's state and leaks no goroutines.
func TestGarbage(t *testing.T) {
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		keyrings := [][][]byte{nil, {bytes.Repeat([]byte{7}, 32)}}
		for _, keys := range scale.ForRace(keyrings, keyrings[seed%2:][:1]) {
			simulate(t, seed, lan, func(c *cluster) {
				c.edit = func(cfg *membership.Config) { cfg.Keys = keys }
				c.form(3, 1, 0, 3*time.Second)
				before := c.nodes[0].All()
				r := rand.New(rand.NewPCG(seed, 2))
				enemy := c.net.Host("enemy")
				ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
				defer cancel()

				header := []byte("\xC7\x00\x04test") // header of an unencrypted packet
				garbage := func(limit int) []byte {
					b := make([]byte, r.IntN(limit))
					for i := range b {
						b[i] = byte(r.Uint32())
					}

					kind := r.IntN(14) // memberlist's types
					switch r.IntN(6) {
					case 0:
						return b
					case 1:
						return slices.Concat(header, b)
					case 2:
						return slices.Concat(header, []byte{byte(kind)}, b)
					case 3: // a well-formed compound message with garbage parts
						return slices.Concat(header, []byte{7, 1, byte(len(b) >> 8), byte(len(b)), byte(kind)}, b)
					case 4: // a map of memberlist's fields with wrong types
						return slices.Concat(header, []byte{byte(kind), 0x83},
							[]byte("\xa4Node\xc0\xabIncarnation\xa1x\xa4Meta"), b)
					default: // a random fetch request
						h := slices.Clone(header)
						h[1] = 1
						return slices.Concat(h, binary.BigEndian.AppendUint32(nil, uint32(r.IntN(300))), b)
					}
				}

				p, err := enemy.ListenPacket(ctx, "udp", enemy.Addr().String()+":0")
				if err != nil {
					t.Fatal(err)
				}
				defer p.Close()

				to := c.nodes[0].Addr()
				for range 2000 {
					if _, err := p.WriteTo(garbage(1400), udpAddr(to)); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Millisecond)
				}

				for range sized(50, 300) {
					s, err := enemy.DialContext(ctx, "tcp", to.String())
					if err != nil {
						t.Fatal(err)
					}
					s.Write(garbage(100_000)) // the receiver may close the connection
					s.Close()
				}

				for range 600 { // idle connections beyond the limit
					s, err := enemy.DialContext(ctx, "tcp", to.String())
					if err != nil {
						t.Fatal(err)
					}
					defer s.Close()
				}

				time.Sleep(10 * time.Second)
				c.within(0, "after garbage", c.converged)
				if s := c.nodes[0].Stats(); s.Malformed+s.BadKey < 100 {
					t.Errorf("%+v", s)
				}
				if after := c.nodes[0].All(); len(after) != len(before) {
					t.Errorf("members: %+v", after)
				}

				c.open("late", "late", c.seeds(1))
				c.within(3*time.Second, "a newcomer", c.converged)
			})
		}
	})
}
