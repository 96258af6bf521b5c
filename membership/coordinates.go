package membership

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/hashicorp/serf/coordinate"
)

const (
	coordinateDims   = 3                     // plus Vivaldi's height; eight dimensions were hardly better in simulation
	coordinateUnit   = 10 * time.Microsecond // resolution on the wire
	maxCoordinate    = 10 * time.Second      // limit of each component
	errorScale       = 170                   // the relError of a relative error of 1
	maxReliableError = errorScale * 3 / 4    // coordinates with a larger relError are not used
	measurementTTL   = 5 * time.Minute       // for this long, a measurement is preferred to an estimate
	// Each of the first acks reapplies all measurements: converges after 10 acks, not 20.
	warmupSamples = 30
)

// rttOffset is added to all round trips, because Vivaldi's errors are relative. Otherwise 1 ms against 3 ms would look
// as uncertain as 100 ms against 300 ms, and a member with close neighbours would never get a reliable coordinate.
const rttOffset = 3 * time.Millisecond

// compactCoordinate is a network coordinate in its wire form. The zero value means unknown.
type compactCoordinate struct {
	vec      [coordinateDims]int32 // in coordinateUnit
	height   int32                 // latency of the access link above rttOffset/2, in coordinateUnit
	relError uint8                 // relative error times errorScale, at least 1; 0: unknown
}

// appendEncoded appends 5 to 13 bytes: typically 5 within a data centre, 9 worldwide.
func (p compactCoordinate) appendEncoded(b []byte) []byte {
	b = append(b, p.relError)
	for _, x := range p.vec {
		b = binary.AppendVarint(b, int64(x))
	}
	return binary.AppendVarint(b, int64(p.height))
}

// decodeCoordinate is the inverse of appendEncoded. Trailing bytes, which it ignores, and a leading 0, which it
// rejects, are reserved for later versions.
func decodeCoordinate(b []byte) (p compactCoordinate, ok bool) {
	if len(b) == 0 || b[0] == 0 {
		return compactCoordinate{}, false
	}

	p.relError, b = b[0], b[1:]
	for _, to := range []*int32{&p.vec[0], &p.vec[1], &p.vec[2], &p.height} {
		x, n := binary.Varint(b)
		if n <= 0 || x < int64(-maxCoordinate/coordinateUnit) || x > int64(maxCoordinate/coordinateUnit) {
			return compactCoordinate{}, false
		}
		*to, b = int32(x), b[n:]
	}

	return p, p.height >= 0
}

func compactCoordinateOf(c *coordinate.Coordinate) compactCoordinate {
	units := func(s float64) int32 {
		return int32(
			math.Round(max(-maxCoordinate.Seconds(), min(s, maxCoordinate.Seconds())) / coordinateUnit.Seconds()),
		)
	}

	p := compactCoordinate{
		height:   max(0, units(c.Height-rttOffset.Seconds()/2)),
		relError: uint8(max(1, min(c.Error*errorScale, math.MaxUint8))),
	}
	for i := range p.vec {
		p.vec[i] = units(c.Vec[i])
	}

	return p
}

func (p compactCoordinate) toVivaldi() *coordinate.Coordinate {
	c := &coordinate.Coordinate{
		Vec: make([]float64, coordinateDims), Error: float64(p.relError) / errorScale,
		Height: float64(p.height)*coordinateUnit.Seconds() + rttOffset.Seconds()/2,
	}
	for i, x := range p.vec {
		c.Vec[i] = float64(x) * coordinateUnit.Seconds()
	}
	return c
}

func (p compactCoordinate) isReliable() bool {
	return p.relError > 0 && p.relError <= maxReliableError
}

// coordinateMap estimates round-trip times from measurements and Vivaldi network coordinates: each member has a
// position in a space whose distances are round trips, and adjusts it with each ack. It is not safe for concurrent use.
type coordinateMap struct {
	self    string
	start   time.Time
	client  *coordinate.Client
	peers   map[string]peerLatency
	samples int
}

type peerLatency struct {
	meanRTT   time.Duration
	ackSecond uint32 // currentSecond of its last ack; 0: never
	coord     compactCoordinate
}

// newCoordinateMap returns an empty map for the member called self.
func newCoordinateMap(self string) *coordinateMap {
	c := coordinate.DefaultConfig()
	c.Dimensionality = coordinateDims
	c.AdjustmentWindowSize = 0 // the adjustment would need sending, and inflates short distances for minutes
	c.LatencyFilterSize = 1    // samples are already averaged
	c.HeightMin = rttOffset.Seconds() / 2
	client, _ := coordinate.NewClient(c) // fails only without dimensions
	return &coordinateMap{self: self, start: time.Now(), client: client, peers: map[string]peerLatency{}}
}

func (m *coordinateMap) currentSecond() uint32 { return uint32(time.Since(m.start)/time.Second) + 1 }

// observeAck records a round trip. end is the tail of the ack's payload, which may hold the member's coordinate.
func (m *coordinateMap) observeAck(name string, took time.Duration, end []byte) {
	p := m.peers[name]
	if p.ackSecond > 0 {
		took = (7*p.meanRTT + took) / 8
	}

	p.meanRTT, p.ackSecond = took, m.currentSecond()
	if coord, ok := decodeCoordinate(end); ok {
		p.coord = coord
	}

	m.peers[name] = p
	m.updateOwnCoordinate(p)
	m.samples++
	if m.samples > warmupSamples {
		return
	}

	for _, p := range m.peers {
		m.updateOwnCoordinate(p)
	}
}

// updateOwnCoordinate runs one Vivaldi step with the round trip to p.
func (m *coordinateMap) updateOwnCoordinate(p peerLatency) {
	if p.ackSecond > 0 && p.coord.relError > 0 {
		// Fails for an RTT above 10 s, which is noise.
		_, _ = m.client.Update("", p.coord.toVivaldi(), p.meanRTT+rttOffset)
	}
}

func (m *coordinateMap) ownCoordinate() compactCoordinate { return m.coordinateOf(m.self) }

// applyReport stores a coordinate relayed by a third member. The member's own acks take precedence.
func (m *coordinateMap) applyReport(name string, at compactCoordinate) {
	p := m.peers[name]
	if name != m.self && (p.coord.relError == 0 || p.ackSecond == 0 && at.relError < p.coord.relError) {
		p.coord = at
		m.peers[name] = p
	}
}

// forEachReliable calls f with each coordinate whose error is small enough to relay.
func (m *coordinateMap) forEachReliable(f func(name string, at compactCoordinate)) {
	if own := m.ownCoordinate(); own.isReliable() {
		f(m.self, own)
	}
	for name, p := range m.peers {
		if p.coord.isReliable() {
			f(name, p.coord)
		}
	}
}

func (m *coordinateMap) forgetMember(name string) { delete(m.peers, name) }

func (m *coordinateMap) coordinateOf(name string) compactCoordinate {
	if name == m.self {
		return compactCoordinateOf(m.client.GetCoordinate())
	}
	return m.peers[name].coord
}

// estimateRTT returns the round trip between two members. It prefers a recent local measurement, then the distance
// between the coordinates, then an old measurement. ok is false if there is none of these.
func (m *coordinateMap) estimateRTT(a, b string) (d time.Duration, ok bool) {
	if b == m.self {
		a, b = b, a
	}

	var p peerLatency // b as measured by this member
	if a == m.self {
		p = m.peers[b]
	}
	if p.ackSecond > 0 && m.currentSecond()-p.ackSecond < uint32(measurementTTL/time.Second) {
		return p.meanRTT, true
	}

	if x, y := m.coordinateOf(a), m.coordinateOf(b); a != b && x.isReliable() && y.isReliable() {
		return max(0, x.toVivaldi().DistanceTo(y.toVivaldi())-rttOffset), true
	}

	return p.meanRTT, p.ackSecond > 0
}
