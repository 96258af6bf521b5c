package membership_test

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"testing"
	"time"
)

const (
	plainGossipHeader = "\xC7\x00\x04test"

	// These are memberlist's messages: a type, and then msgpack.
	emptyCompressed = "\x09\x81\xa3Buf\xa3\x00\x03\x02"
	pushPullOfOne   = "\x06\x81\xa5Nodes\x01"
)

// fatalStreams make memberlist v0.6 panic if they reach it.
var fatalStreams = map[string]string{
	"empty compressed message": emptyCompressed,
	"huge user message":        "\x08\x81\xaaUserMsgLen\xd3\x7f\xff\xff\xff\xff\xff\xff\xff",
	"one version":              pushPullOfOne + "\x81\xa3Vsn\xa1\x01",
	"five versions":            pushPullOfOne + "\x81\xa3Vsn\xa5\x01\x05\x02\x00\x00",
	"versions of a dead node":  pushPullOfOne + "\x82\xa5State\x02\xa3Vsn\xa1\x01",
	"versions given twice":     pushPullOfOne + "\x82\xa3Vsn\xa6\x01\x05\x02\x00\x00\x00\xa3Vsn\xa1\x01",
	"structs as arrays":        "\x06\x93\x01\x00\xc2" + "\x97\xa1x\xc0\x00\xc0\x00\x00\xa1\x01",
}

func TestFatalRequestsAreRefused(t *testing.T) {
	for name, message := range fatalStreams {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, lan, func(c *cluster) {
				member := c.open("a", "a", nil)
				stream, err := c.net.Host("peer").DialContext(c.t.Context(), "tcp", c.addr("a"))
				if err != nil {
					c.t.Fatal(err)
				}
				defer stream.Close()

				if _, err := io.WriteString(stream, plainGossipHeader+message); err != nil {
					c.t.Fatal(err)
				}

				c.expectOneMalformed(member)
			})
		})
	}
}

func TestFatalAnswersAreRefused(t *testing.T) {
	for name, message := range fatalStreams {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, lan, func(c *cluster) {
				seed, err := c.net.Host("seed").Listen(c.t.Context(), "tcp", c.addr("seed"))
				if err != nil {
					c.t.Fatal(err)
				}
				defer seed.Close()

				member := c.open("a", "a", []string{c.addr("seed")})
				stream, err := seed.Accept()
				if err != nil {
					c.t.Fatal(err)
				}
				defer stream.Close()

				if _, err := io.WriteString(stream, message); err != nil {
					c.t.Fatal(err)
				}

				c.expectOneMalformed(member)
			})
		})
	}
}

func TestCompressedPacketsAreRefused(t *testing.T) {
	compound := func(part string) string { // the part lies between an empty one and a truncated one
		return string([]byte{7, 3, 0, 0, 0, byte(len(part)), 0, 1}) + part
	}
	withChecksum := func(message string) string {
		return string(binary.BigEndian.AppendUint32([]byte{12}, crc32.ChecksumIEEE([]byte(message)))) + message
	}

	for name, message := range map[string]string{
		"bare":            emptyCompressed,
		"with a checksum": withChecksum(emptyCompressed),
		"in a compound":   compound(emptyCompressed),
		"nested":          withChecksum(compound(compound(emptyCompressed))),
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, lan, func(c *cluster) {
				member := c.open("a", "a", nil)
				socket, err := c.net.Host("peer").ListenPacket(c.t.Context(), "udp", c.addr("peer"))
				if err != nil {
					c.t.Fatal(err)
				}
				defer socket.Close()

				if _, err := socket.WriteTo([]byte(plainGossipHeader+message), udpAddr(member.Addr())); err != nil {
					c.t.Fatal(err)
				}

				c.expectOneMalformed(member)
			})
		})
	}
}

// expectOneMalformed checks that the member counts what was just sent to it, and can still be joined.
func (c *cluster) expectOneMalformed(member *node) {
	c.t.Helper()
	time.Sleep(time.Second)
	if got := member.Stats().Malformed; got != 1 {
		c.t.Errorf("Malformed is %d, want 1", got)
	}

	c.open("late", "late", []string{member.Addr().String()})
	c.within(3*time.Second, "a newcomer", c.converged)
}
