// Package bootid tells one boot of the machine from another.
package bootid

import (
	"os"
	"strings"
	"sync"
)

// Read returns the kernel's ID of this boot, or "" without Linux's /proc. Records on disk have it, so its form must not
// change.
var Read = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})
