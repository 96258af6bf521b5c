package rpc

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// TestGolden pins the encoding of the hello and of frames.
func TestGolden(t *testing.T) {
	h := hello{
		clusterName: "cluster",
		cluster:     datadir.ClusterID{9},
		id:          "a#0123456789abcdef",
		addr:        "10.0.0.1:7000",
		to:          "b#fedcba9876543210",
	}

	got := append(rawHello(1, 1, "c"), h.encodeBody()...)
	got = append(got, encodeFrame(3, 77, []byte("a "), []byte("call"))...)
	got = append(got, encodeFrame(kindReply, 77, []byte{byte(Refused)}, []byte("why"))...)

	const name = "testdata/wire.v1"
	goldentest.Format(t, name, got)

	if back, err := decodeHello(h.encodeBody(), true); err != nil || back != h {
		t.Errorf("%+v, %v", back, err)
	}

	// The lower of the two versions is negotiated.
	out := exchangeRawBytes(t, rawHello(1, 9, "c"))
	if len(out) < 3 || out[0] != helloOK || out[1] != versionMax || out[2] != 0 {
		t.Errorf("a program that knows more is told %q", out)
	}
}
