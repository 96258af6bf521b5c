// Package userns makes an ordinary user's program the root of a user namespace, and tells which IDs exist there.
package userns
