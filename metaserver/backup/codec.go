package backup

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/klauspost/compress/zstd"
	"github.com/minio/sio"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/crypt"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/internal/snapshot"
)

// codec names and encodes the objects of a backup. The zero value is for one without encryption.
type codec struct {
	keyID  string
	secret []byte
}

func newCodec(key *trust.Key) codec {
	c := codec{secret: key.StorageKey()}
	c.keyID = hex.EncodeToString(c.derive("key id", "")[:8])
	return c
}

func (c codec) encrypts() bool { return c.keyID != "" }

func (c codec) derive(purpose, input string) []byte {
	h := hmac.New(sha256.New, c.secret)
	fmt.Fprintf(h, "agentdrive backup %s\x00%s", purpose, input)
	return h.Sum(nil)
}

// objectKey depends on the name, so that no object passes for another.
func (c codec) objectKey(name string) []byte { return c.derive("object", name) }

// mac covers all that a restore relies on.
func (c codec) mac(m *Manifest) string {
	text := fmt.Sprintf("%d %q %d %q %d %q %q %q", m.Format, m.ID, m.Time.UnixNano(), m.Cluster, m.ClusterVersion, m.PublicKey, m.Metadata, m.Index)
	if m.BucketBytes > 0 { // older manifests keep their MAC
		text += fmt.Sprintf(" %d %q", m.BucketBytes, m.Buckets)
	}
	return hex.EncodeToString(c.derive("manifest", text))
}

// blockName differs between keys, because a restored cluster has the block ids of its original.
func (c codec) blockName(id chunk.BlockID) string {
	if c.encrypts() {
		return blockName(id) + "." + c.keyID
	}
	return blockName(id)
}

func (r *Repository) putBlock(ctx context.Context, c codec, id chunk.BlockID, data []byte) (objectInfo, error) {
	name := c.blockName(id)
	if c.encrypts() {
		data = crypt.Key(c.objectKey(name)).Encrypt(nil, 0, data)
	}
	return r.putSealed(ctx, name, data)
}

// getBlock returns errs.Corrupt if the block is missing or damaged.
func (r *Repository) getBlock(ctx context.Context, c codec, id chunk.BlockID) ([]byte, error) {
	name := c.blockName(id)
	data, err := r.getSealed(ctx, name)
	if err != nil || !c.encrypts() {
		return data, err
	}
	if data, err = crypt.Key(c.objectKey(name)).Decrypt(nil, 0, data); err != nil {
		return nil, damaged(name, err.Error())
	}
	return data, nil
}

func (c codec) stream(name string) sio.Config {
	return sio.Config{Key: c.objectKey(name), MinVersion: sio.Version20, CipherSuites: []byte{sio.AES_GCM}}
}

// putMetadata uploads the snapshot of a group, and returns the SHA-256 of the object.
func (r *Repository) putMetadata(ctx context.Context, c codec, name, path string) (string, objectInfo, error) {
	if !c.encrypts() {
		return r.putFile(ctx, name, path)
	}
	stored := path + ".encrypted"
	defer os.Remove(stored)
	err := convertFile(path, stored, func(w io.Writer, plain io.Reader) error {
		encrypter, err := sio.EncryptWriter(struct{ io.Writer }{w}, c.stream(name)) // it would close w
		if err != nil {
			return err
		}
		compressor, err := zstd.NewWriter(encrypter)
		if err != nil {
			return err
		}
		_, err = io.Copy(compressor, plain)
		return errors.Join(err, compressor.Close(), encrypter.Close())
	})
	if err != nil {
		return "", objectInfo{}, err
	}
	return r.putFile(ctx, name, stored)
}

// fetchGroup downloads and verifies the snapshot of a group.
func (r *Repository) fetchGroup(ctx context.Context, c codec, m *Manifest, files snapshot.Files, group uint32) error {
	name, stored := metadataName(m.ID, int(group)), files.Path(group)
	if c.encrypts() {
		stored += ".encrypted"
		defer os.Remove(stored)
	}
	f, err := os.Create(stored)
	if err != nil {
		return snapshot.TempError(err)
	}
	if err := errors.Join(r.copyChecked(ctx, name, m.Metadata[group], f), f.Close()); err != nil || !c.encrypts() {
		return err
	}
	return convertFile(stored, files.Path(group), func(w io.Writer, object io.Reader) error {
		compressed, err := sio.DecryptReader(object, c.stream(name))
		if err != nil {
			return err
		}
		plain, err := zstd.NewReader(compressed)
		if err != nil {
			return err
		}
		defer plain.Close()
		_, err = io.Copy(w, plain)
		return err
	})
}

// convertFile makes one temporary file from another.
func convertFile(from, to string, convert func(io.Writer, io.Reader) error) error {
	in, err := os.Open(from)
	if err != nil {
		return snapshot.TempError(err)
	}
	defer in.Close()
	out, err := os.Create(to)
	if err == nil {
		err = errors.Join(convert(out, in), out.Close())
	}
	return snapshot.TempError(err)
}
