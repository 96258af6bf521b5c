package raftstore_test

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

type childLister interface {
	Children(context.Context, string, ...raftstore.ReadOption) iter.Seq2[string, error]
}

func joinChildren(t *testing.T, children iter.Seq2[string, error]) string {
	t.Helper()
	var all []string
	for child, err := range children {
		wantError(t, "Children", err, nil)
		all = append(all, child)
	}
	return strings.Join(all, " ")
}

// putThousands puts keys whose format takes a number.
func putThousands(t *testing.T, ctx context.Context, s keyStore, format string, thousands int) {
	t.Helper()
	for i := range thousands {
		puts := make([]raftstore.Op, 1000)
		for j := range puts {
			puts[j] = raftstore.Op{Kind: raftstore.PutKey, Key: fmt.Sprintf(format, i*1000+j)}
		}
		wantError(t, "Txn", onlyError(s.Txn(ctx, raftstore.Txn{Then: puts})), nil)
	}
}

func TestChildren(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s keyStore) {
		var rev raftstore.Revision
		for key := range strings.FieldsSeq("a a/ a//x a/b a/b-1 a/b/ a/b/1 a/b/2/x a/b0 a/c/1 a0 \xff/1 \xff\xff") {
			rev = mustPut(t, ctx, c.Leader(), key, "")
		}

		children := s.(childLister).Children
		for prefix, want := range map[string]string{
			"":     "a a/ a0 \xff/ \xff\xff",
			"a/":   "/ b b-1 b/ b0 c/",
			"a/b":  "-1 / 0",
			"a/b/": "1 2/",
			"b/":   "",
			"\xff": "/ \xff",
		} {
			if got := joinChildren(t, children(ctx, prefix)); got != want {
				t.Errorf("%q has %q, want %q", prefix, got, want)
			}
		}

		mustPut(t, ctx, c.Leader(), "a/c/2", "")
		if got := joinChildren(t, children(ctx, "a/c/", raftstore.AtRevision(rev))); got != "1" {
			t.Errorf("an earlier revision has %q", got)
		}
		for range children(ctx, "a/") {
			break
		}
	})
}

func TestChildrenStayAtTheirRevisionWhenTheServerIsLost(t *testing.T) {
	scale.Gate(t)

	onNodeAndClient(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s keyStore) {
		putThousands(t, ctx, s, "d/%0800d/x", 3)

		n := 0
		for child, err := range s.(childLister).Children(ctx, "d/") {
			if err != nil || child != fmt.Sprintf("%0800d/", n) {
				t.Fatalf("child %d is %q, %v", n, child, err)
			}
			if n == 0 {
				mustPut(t, ctx, c.Leader(), "d/later", "")
				c.Kill("n0")
			}
			n++
		}
		if n != 3000 {
			t.Errorf("%d children", n)
		}
	})
}
