package membership

import (
	"bytes"
	"context"
	"testing"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

func FuzzRecordStream(f *testing.F) {
	f.Add(encodeRPCFrame(nil, attributeRecord{wireName("n1", testBoot), 1, []byte("{}")}.encodeMessage()))
	f.Add([]byte{255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		if frame, err := readRPCFrame(bytes.NewReader(b), maxMessageBytes); err == nil {
			_, _ = decodeGossipMessage(frame) // must not panic
		}
	})
}

// Any request from another member is either answered or rejected.
func FuzzRequest(f *testing.F) {
	h := memnet.New(memnet.Config{}).Host("a")
	m, err := Open(Config{
		Name:    "a",
		Cluster: "test",
		Network: h,
		Listen:  h.Addr().String() + ":0",
		Keys:    [][]byte{make([]byte, 16)},
	})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { m.Close() })

	m.Answer("t", func(_ context.Context, from string, data []byte) ([]byte, error) {
		return append([]byte(from), data...), nil
	})

	for _, kind := range []byte{1, 2, 3, 4, 99} {
		head := appendMessageHeader(nil, kind, wireName("n1", testBoot))
		f.Add(head)
		f.Add(append(head, 1, 't', 'x'))
		f.Add(append(head, make([]byte, 8)...))
		f.Add(append(head, append([]byte{byte(packet.AddKey)}, make([]byte, 32)...)...))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		for _, kind := range []byte{packet.KindRequest, packet.KindFetch} {
			req, err := decodeRPCRequest(kind, b)
			if err != nil {
				return
			}
			if answer, err := m.dispatchRequest(t.Context(), req); len(answer) > len(b) || err != nil && answer != nil {
				t.Errorf("%x has the answer %x, %v", b, answer, err)
			}
		}
	})
}
