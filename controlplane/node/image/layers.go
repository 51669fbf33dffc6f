package image

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/moby/go-archive"

	"agentdrive/internal/errs"
)

// flatten verifies the layers of img, applies them in order below work, and
// writes the result to file as EROFS.
func flatten(ctx context.Context, img v1.Image, work, file string, progress Progress) error {
	config, err := img.ConfigFile()
	if err != nil {
		return err
	}
	layers, err := img.Layers()
	if err != nil || len(layers) != len(config.RootFS.DiffIDs) {
		return errs.E("image.import", errs.Invalid, "the image's layers do not match its configuration", err)
	}
	root := rootFS{dir: filepath.Join(work, "root")}
	if err := errors.Join(os.Mkdir(root.dir, 0o755), os.Chmod(root.dir, 0o755)); err != nil {
		return errs.E("image.import", errs.IO, "", err)
	}
	privileged := os.Geteuid() == 0 // only root can give unpacked files their owners
	for i, layer := range layers {
		what, spool := fmt.Sprintf("layer %d of %d", i+1, len(layers)), filepath.Join(work, "layer.tar")
		say(progress, what)
		err := spoolLayer(layer, config.RootFS.DiffIDs[i], spool)
		if err == nil && privileged {
			err = root.apply(ctx, spool)
		}
		if err != nil {
			return errs.E("image.import", errs.Invalid, what, err)
		}
	}
	if !privileged {
		say(progress,
			"warning: without root, layers are merged by file name, "+
				"which can mishandle links and deleted directories; import as root for an exact result")
		tree := mutate.Extract(img)
		defer tree.Close()
		return writeErofs(ctx, file, work, tree)
	}
	return root.pack(ctx, file, progress)
}

// spoolLayer decompresses a layer into file and checks its digest.
func spoolLayer(layer v1.Layer, want v1.Hash, file string) error {
	in, err := layer.Uncompressed()
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	got, _, err := v1.SHA256(io.TeeReader(in, out))
	if err == nil && got != want {
		err = fmt.Errorf("damaged: its digest is %s instead of %s", got, want)
	}
	return errors.Join(err, out.Close())
}

// rootFS is a directory to which layers are applied.
type rootFS struct {
	dir    string
	newest int64 // the latest modification time in any layer, in Unix seconds
}

// apply makes two passes over a layer, because whiteouts affect only lower
// layers wherever they stand in the archive.
func (r *rootFS) apply(ctx context.Context, layer string) error {
	for _, whiteouts := range []bool{true, false} {
		in, out := io.Pipe()
		done := make(chan struct{})
		go func() {
			defer close(done)
			out.CloseWithError(r.filter(ctx, out, layer, whiteouts))
		}()
		_, err := archive.UnpackLayer(r.dir, in, nil)
		in.Close()
		<-done
		if e, ok := errors.AsType[*os.PathError](err); ok && whiteouts && e.Op == "chtimesat" {
			continue // the last step dates directories, which a whiteout may have removed
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// filter copies a layer's directories, and either its whiteouts or its other entries.
func (r *rootFS) filter(ctx context.Context, to io.Writer, layer string, whiteouts bool) error {
	f, err := os.Open(layer)
	if err != nil {
		return err
	}
	defer f.Close()
	buffered := bufio.NewWriterSize(to, 1<<20)
	in, out := tar.NewReader(f), tar.NewWriter(buffered)
	for ctx.Err() == nil {
		h, err := in.Next()
		if err == io.EOF {
			return errors.Join(out.Close(), buffered.Flush())
		}
		if err != nil {
			return err
		}
		whiteout := strings.HasPrefix(path.Base(h.Name), archive.WhiteoutPrefix)
		switch {
		case whiteout != whiteouts && (whiteout || h.Typeflag != tar.TypeDir):
			continue
		case whiteout, h.Typeflag == tar.TypeGNUSparse:
			h.Typeflag, h.Name = tar.TypeReg, path.Clean(h.Name)
		case h.Typeflag == tar.TypeChar, h.Typeflag == tar.TypeBlock, h.Typeflag == tar.TypeXGlobalHeader:
			continue // a sandbox gets its own devices
		}
		r.newest = max(r.newest, h.ModTime.Unix())
		// trusted.* attributes would instruct the overlay above the image.
		maps.DeleteFunc(h.PAXRecords, func(key, _ string) bool { return strings.HasPrefix(key, xattrPrefix+"trusted.") })
		if err := out.WriteHeader(&tar.Header{
			Typeflag: h.Typeflag, Name: h.Name, Linkname: h.Linkname, Size: h.Size, Mode: h.Mode,
			Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime, PAXRecords: h.PAXRecords, Format: tar.FormatPAX,
		}); err != nil {
			return err
		}
		if _, err := io.Copy(out, in); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// pack writes the directory to file as EROFS.
func (r *rootFS) pack(ctx context.Context, file string, progress Progress) error {
	// With a fixed UUID and clamped times, equal images share one file.
	cmd := exec.CommandContext(ctx, "mkfs.erofs", "--quiet", "-U00000000-0000-0000-0000-000000000000", file, r.dir)
	cmd.Env = []string{fmt.Sprint("SOURCE_DATE_EPOCH=", r.newest)}
	out, err := cmd.CombinedOutput()
	if err == nil {
		return nil
	}
	if !errors.Is(err, exec.ErrNotFound) {
		return errs.E("image.write", errs.IO, "mkfs.erofs: "+string(out), err)
	}
	say(progress, "erofs-utils is not installed, so hard links are stored as copies")
	tree, err := archive.TarWithOptions(r.dir, &archive.TarOptions{})
	if err != nil {
		return errs.E("image.write", errs.IO, "", err)
	}
	defer tree.Close()
	return writeErofs(ctx, file, filepath.Dir(file), tree)
}
