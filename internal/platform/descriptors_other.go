//go:build !unix

package platform

import "math"

// DescriptorLimit returns how many files and sockets the process may have open now.
func DescriptorLimit() int { return math.MaxInt32 }
