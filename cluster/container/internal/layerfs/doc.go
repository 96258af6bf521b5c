// Package layerfs keeps a writable layer in an ext4 file system of its own, so that a write beyond the layer's limit
// fails on any disk. The file system lies in a sparse file, its image, which gives freed blocks back to that disk.
//
// Nothing is mounted on the machine. A mount lasts as long as its descriptor or its mount namespace, and the loop
// device as long as any mount. All mounts of an image, in any process, share one device.
package layerfs
