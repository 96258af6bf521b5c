package membership_test

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/membership"
)

func generateAttributes(seed uint64) membership.Attributes {
	return aliastest.Fill(membership.Attributes{}, seed, membership.Attributes.Validate)
}

func (c *cluster) checkAttributes(of *node, want membership.Attributes) {
	c.t.Helper()
	c.within(20*time.Second, "converged", c.converged)
	if got := of.Self().Attributes; !reflect.DeepEqual(got, want) {
		c.t.Errorf("%s has %+v, want %+v", of.name, got, want)
	}
}

func (c *cluster) checkNothingShared(n *node, argument any) {
	c.t.Helper()
	synctest.Wait()
	if paths := aliastest.Shared(n.Members, argument); len(paths) > 0 {
		c.t.Errorf("%s keeps %q", n.name, paths)
	}
}

func TestConfigIsCopied(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			given := membership.Config{Seeds: c.seeds(1), Keys: [][]byte{[]byte("0123456789abcdef")}}
			given.Attributes = generateAttributes(seed)
			want := aliastest.Clone(given)

			x := c.open("x", "x", given.Seeds, func(cfg *membership.Config) {
				cfg.Keys, cfg.Attributes = given.Keys, given.Attributes
			})
			c.checkNothingShared(x, given)
			aliastest.Mutate(given)

			c.open(nodeName(0), nodeName(0), nil, func(cfg *membership.Config) { cfg.Keys = want.Keys })
			c.checkAttributes(x, want.Attributes)
		})
	})
}

func TestSetCopiesAttributes(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(2, 1, 0, 20*time.Second)
			x, given := c.nodes[0], generateAttributes(seed)
			want := aliastest.Clone(given)

			c.must(x.Set(func(a *membership.Attributes) { *a = given }))
			c.checkNothingShared(x, given)
			aliastest.Mutate(given)
			c.checkAttributes(x, want)

			c.must(x.Set(func(a *membership.Attributes) { a.Labels = given.Labels }))
			want.Labels = given.Labels
			c.checkAttributes(x, want)
		})
	})
}

func TestKeysAndMessagesAreCopied(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 20*time.Second)
		x, ctx := c.nodes[0], c.t.Context()

		key, data := []byte("0123456789abcdef"), []byte("data")
		c.must(x.AddKey(ctx, key))
		c.must(x.Publish("topic", data))
		c.checkNothingShared(x, [][]byte{key, data})

		for _, n := range c.nodes {
			n.Answer("echo", func(_ context.Context, _ string, data []byte) ([]byte, error) {
				defer aliastest.Mutate(data)
				return slices.Clone(data), nil
			})
		}

		names := []string{nodeName(0), nodeName(1), nodeName(2)}
		all, named := x.Query(ctx, "echo", data), x.QueryMembers(ctx, names, "echo", data)
		aliastest.Mutate([]any{names, data})

		check := func(reply membership.Reply, err error) bool {
			if err != nil || string(reply.Data) != "data" {
				t.Errorf("%s echoes %q, %v", reply.From, reply.Data, err)
			}
			return true
		}
		all(check)
		named(check)
	})
}
