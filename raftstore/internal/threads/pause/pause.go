// Package pause delays the statements in one region of the code. Only a build with the overlay calls it.
package pause

import (
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// regionSize is the number of neighbouring statements that pause at the same time.
const regionSize = 500

// pausesLeft has a budget for each statement, so that one in a hot loop does not stop the cluster.
var pausesLeft = make([]atomic.Int32, statements)

// Regions returns the number of regions. Without the overlay there is one, which is empty.
func Regions() int { return statements/regionSize + 1 }

// Arm gives a fifth of a region's statements a few pauses each.
func Arm(region int) {
	for i := region * regionSize; i < min((region+1)*regionSize, statements); i++ {
		if rand.IntN(5) == 0 {
			pausesLeft[i].Store(2 + rand.Int32N(10))
		}
	}
}

// At is called before a statement. It may sleep for up to 13 ms, and mostly for much less.
func At(statement int) {
	left := &pausesLeft[statement]
	if left.Load() <= 0 || rand.IntN(2) == 0 {
		return
	}

	left.Add(-1)
	time.Sleep(time.Duration(1+rand.IntN(1<<rand.IntN(7))) * 200 * time.Microsecond)
}
