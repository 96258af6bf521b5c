package packet

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"testing/iotest"
)

type incomingStream struct {
	net.Conn
	data io.Reader
}

func (s incomingStream) Read(b []byte) (int, error) { return s.data.Read(b) }

func readScreened(data io.Reader) ([]byte, error) {
	return io.ReadAll(ScreenStream(incomingStream{data: data}, func() {}))
}

func encodePushPull(nodes int, node pushPullNode) []byte {
	const userState = "state"
	header := encodeMemberlistMessage(pushPullMsg, pushPullHeader{Nodes: nodes, UserStateLen: len(userState)})
	encodedNode := encodeMemberlistMessage(0, node)[1:]
	return slices.Concat(header, bytes.Repeat(encodedNode, nodes), []byte(userState))
}

func TestScreenPassesWhatMembersSend(t *testing.T) {
	largest := pushPullNode{
		Name: string(make([]byte, 200)), Addr: net.IPv6loopback, Meta: make([]byte, 512),
		Vsn: make([]byte, protocolVersions),
	}

	for name, message := range map[string][]byte{
		"nothing":             nil,
		"a ping":              encodeMemberlistMessage(PingMsg, MemberlistMessage{SeqNo: 1}),
		"an ack":              EncodeAck(1),
		"an error":            encodeMemberlistMessage(errorMsg, struct{ Error string }{"no"}),
		"the largest cluster": encodePushPull(20_000, largest),
	} {
		got, err := readScreened(bytes.NewReader(message))
		if err != nil || !bytes.Equal(got, message) {
			t.Errorf("%s: read %d of %d bytes: %v", name, len(got), len(message), err)
		}
	}
}

func TestScreenLimitsTheNodeList(t *testing.T) {
	node := pushPullNode{Meta: make([]byte, 64<<10), Vsn: make([]byte, protocolVersions)}
	message := encodePushPull(maxNodeListBytes/len(node.Meta), node)
	if got, err := readScreened(bytes.NewReader(message)); err == nil || len(got) > 0 {
		t.Errorf("read %d bytes: %v", len(got), err)
	}
}

// A stream passes whole or not at all.
func FuzzScreen(f *testing.F) {
	f.Add(encodePushPull(2, pushPullNode{Vsn: make([]byte, protocolVersions)}))
	f.Add(encodePushPull(2, pushPullNode{Vsn: []byte{1}}))
	f.Add([]byte{compoundMsg, 2, 0, 0, 0, 1, compressMsg})
	f.Fuzz(func(t *testing.T, message []byte) {
		HasCompressedMessage(message) // must not panic

		got, err := readScreened(iotest.OneByteReader(bytes.NewReader(message)))
		want := message
		if err != nil {
			want = nil
		}
		if !bytes.Equal(got, want) {
			t.Errorf("read %x, want %x: %v", got, want, err)
		}
	})
}
