package workload

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"reflect"
	"weak"
)

// weakPodMap finds pods for as long as something else keeps them. The zero value is empty.
type weakPodMap[K comparable] struct {
	pods    map[K]weak.Pointer[Pod]
	sweepAt int // the number of keys at which those of freed pods are dropped
}

func (m *weakPodMap[K]) get(key K) *Pod { return m.pods[key].Value() }

func (m *weakPodMap[K]) put(key K, p *Pod) {
	if len(m.pods) >= m.sweepAt {
		kept := map[K]weak.Pointer[Pod]{} // a map never shrinks
		for key, pointer := range m.pods {
			if pointer.Value() != nil {
				kept[key] = pointer
			}
		}

		m.pods, m.sweepAt = kept, 2*len(kept)+64
	}

	m.pods[key] = weak.Make(p)
}

// templateFingerprint stands for the text of a template, which may have hundreds of KiB.
type templateFingerprint [16]byte

// templateHasher computes fingerprints by GMAC. Its key and its results never leave the process, so nobody can write
// two texts that collide, and it is many times as fast as SHA-256.
type templateHasher struct {
	mac   cipher.AEAD
	nonce [12]byte
	sum   templateFingerprint
}

// newTemplateHasher returns nil, which hashes by SHA-256, if the program's FIPS mode forbids GMAC.
func newTemplateHasher() *templateHasher {
	var key [16]byte
	_, _ = rand.Read(key[:])          // never fails
	block, _ := aes.NewCipher(key[:]) // the key has a valid size

	mac, err := cipher.NewGCM(block)
	if err != nil {
		return nil
	}

	return &templateHasher{mac: mac}
}

func (h *templateHasher) fingerprint(text []byte) templateFingerprint {
	if h == nil {
		sum := sha256.Sum256(text)
		return templateFingerprint(sum[:])
	}

	h.mac.Seal(h.sum[:0], h.nonce[:], nil, text)
	return h.sum
}

// shareEqualParts makes each part of v that equals the same part of like refer to the memory of like, and reports
// whether both are equal. The value of v stays the same. v must be addressable, and not shared with anything yet.
func shareEqualParts(v, like reflect.Value) (isEqual bool) {
	switch {
	case v.IsZero():
		return like.IsZero()
	case like.IsZero():
		return false
	case !v.CanSet(): // an unexported field
		return false
	case v.Kind() == reflect.Struct:
		return shareEqualFields(v, like)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		isEqual = shareEqualElements(v, like)
	default:
		isEqual = reflect.DeepEqual(v.Interface(), like.Interface())
	}

	if isEqual {
		v.Set(like)
	} else if own, ok := v.Interface().(map[string]string); ok {
		shareEqualStrings(own, like.Interface().(map[string]string))
	}

	return isEqual
}

func shareEqualFields(v, like reflect.Value) (isEqual bool) {
	isEqual = true
	for i := range v.NumField() {
		if !shareEqualParts(v.Field(i), like.Field(i)) {
			isEqual = false
		}
	}

	return isEqual
}

func shareEqualElements(v, like reflect.Value) (isEqual bool) {
	isEqual = v.Len() == like.Len()
	for i := range min(v.Len(), like.Len()) {
		if !shareEqualParts(v.Index(i), like.Index(i)) {
			isEqual = false
		}
	}

	return isEqual
}

// shareEqualStrings is for annotations and variables, a few of which may hold most of a pod's bytes.
func shareEqualStrings(own, like map[string]string) {
	for key, value := range like {
		if value != "" && own[key] == value {
			own[key] = value
		}
	}
}
