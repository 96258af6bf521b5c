package nft

// Config selects a table in a network namespace.
type Config struct {
	// Path of a network namespace (/run/netns/x, /proc/self/fd/7); empty: that of the thread that calls Open.
	NetNS string
	Table string // required

	// Exclusive locks the table until Close or the end of the process: another Open with Exclusive returns ErrInUse.
	// The lock is advisory: it binds only users of this package.
	Exclusive bool

	// MaxSend limits the bytes of one transaction. The default is the socket's buffer: 64 MiB for root, and about 400
	// KiB (some 8,000 elements) for an ordinary user in a user namespace. Tests lower it to force new generations.
	MaxSend int
}
