// Package userns makes an ordinary user's program the root of a user namespace, and tells which IDs exist there. For a
// program that is root, it makes the user namespaces of pods and their ID-mapped mounts.
package userns
