package membership

import (
	"context"
	"reflect"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// MemberlistStates returns memberlist's internal state of each boot: 0 alive, 1 suspect, 2 dead, 3 left. It is for
// failure messages, and reads without a lock.
func MemberlistStates(m *Members) map[string]int {
	all := map[string]int{}
	for it := reflect.ValueOf(m.node.Load().memberlist).Elem().FieldByName("nodeMap").MapRange(); it.Next(); {
		all[it.Key().String()] = int(it.Value().Elem().FieldByName("State").Int())
	}
	return all
}

// Encoders for tests that forge messages.
var (
	ForgeMeta = func(gen uint32, rev uint64, raw []byte) []byte {
		return nodeMeta{gen: gen, rev: rev, hash: hashAttributes(raw)}.encode()
	}
	ForgeRecord = func(wire string, rev uint64, raw []byte) []byte {
		return attributeRecord{wire, rev, raw}.encodeMessage()
	}
	ForgePublication = func(wire string, seq uint64, data []byte) []byte {
		return publication{wire, seq, "news", data}.encodeMessage()
	}
	ForgeQuery = func(wire string) []byte {
		return encodeRPCFrame(appendMessageHeader(nil, byte(methodQuery&0xff), wire), []byte("\x04news"))
	}
	WireName = wireName
)

// ForgeIntents returns stop, forget and leave intents, signed with seal.
func ForgeIntents(wire string, seq uint64, seal func(message []byte) []byte) (all [][]byte) {
	for what := intentStop; what <= intentLeave; what++ {
		i := intent{wire, what, seq, 0, nil}
		i.signature = seal(i.encodeMessage())
		all = append(all, i.encodeMessage())
	}
	return all
}

// SetDetectedAddrs stands in for the machine's interfaces, which a member with a Config.Network does not look at.
var SetDetectedAddrs = (*Members).setDetectedAddrs

// SendUnsealedKeyOp sends methodKeyOp as ordinary traffic of m, and returns the response frame.
func SendUnsealedKeyOp(ctx context.Context, m *Members, addr string, op packet.KeyOp, key []byte) ([]byte, error) {
	c, err := m.transport.dialStream(ctx, "", addr, packet.KindRequest, false, requestTimeout)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	header := appendMessageHeader(nil, byte(methodKeyOp&0xff), m.ownWireName())
	if _, err := c.Write(encodeRPCFrame(header, append([]byte{byte(op)}, key...))); err != nil {
		return nil, err
	}

	return readRPCFrame(c, maxMessageBytes)
}

// Successor returns the name of the member that m has its tether to.
func Successor(m *Members) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	name, _, _ := splitWireName(m.tethers.to)
	return name
}

// SetExitResets chooses what m tells the members that tether to it from now on.
func SetExitResets(m *Members, resets bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tethers.exitResets = resets
}
