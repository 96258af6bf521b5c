// Netgrowth prints the CPU time of one operation on a large service or DNS zone, in ms. It sends no traffic.
package main

import (
	"fmt"
	"log"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// scenario prepares its input of a size, and returns the operation to repeat.
type scenario func(size int) (operation func(round int))

var scenarios = map[string]scenario{
	"topology": changeWithTopology,
	"lending":  changeWhileZonesLend,
	"suspect":  changeBesideSuspect,
	"gateway":  changeInGateway,
	"adopt":    adoptSlices,
	"one-name": loadOneName,
}

// The clock is read after each power of two of rounds, until this much CPU time has been used.
const minMeasured = 300 * time.Millisecond

func main() {
	if len(os.Args) != 3 || scenarios[os.Args[1]] == nil {
		log.Fatal("usage: netgrowth topology|lending|suspect|gateway|adopt|one-name SIZE")
	}

	size, err := strconv.Atoi(os.Args[2])
	check(err)
	operation := scenarios[os.Args[1]](size)
	runtime.GC() // or the operation would pay for the garbage of the preparation

	before, rounds := processCPUTime(), 0
	for end := 2; processCPUTime()-before < minMeasured; end *= 2 {
		for ; rounds < end; rounds++ {
			operation(rounds)
		}
	}

	fmt.Print((processCPUTime() - before).Seconds() * 1000 / float64(rounds))
}

func processCPUTime() time.Duration {
	var u syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func addrOf(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(1 + i>>16), byte(i >> 8), byte(i)})
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
