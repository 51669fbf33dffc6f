// Package image keeps the root filesystems from which sandboxes start: it
// imports OCI images, makes the platform's own images from Debian packages, and
// hands out each as a read-only EROFS file, which may lie above that of a shared base.
//
// This package is not a supported API.
package image
