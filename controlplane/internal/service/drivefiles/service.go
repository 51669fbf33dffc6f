// Package drivefiles has the REST routes that list, read and change the files of a drive.
package drivefiles

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/drivetar"
	"agentdrive/fuseclient"
	"agentdrive/metaserver/meta"
)

// requestTimeout bounds the calls to the storage servers that one request makes.
const requestTimeout = 30 * time.Second

// Service provides the routes. Safe for concurrent use.
type Service struct {
	Link *fuseclient.Link // nil disables the routes
	// SessionName stands for the mount point in the list of a drive's sessions.
	SessionName string
	// Access applies a drive's permissions to a caller. errs.NotExist, errs.Access.
	Access func(ctx context.Context, who identity.Principal, drive string) (Access, error)
	// Token returns a capability for a whole drive. Paths are checked by name, since no link is followed.
	Token func(identity.Principal, meta.DriveInfo, meta.MountMode) (string, error)
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	if s.Link == nil {
		return nil
	}
	path := api.Param{Name: "path", Doc: "Path in the drive; symbolic links are not followed"}
	target := api.Param{Name: path.Name, Doc: path.Doc, Required: true}
	return []api.Route{{
		Method: http.MethodGet, Path: "/drives/{driveName}/files", ID: "ListDriveFiles", Reply: Listing{}, Do: s.listFiles,
		Doc: "List a directory by name, directories first.",
		Query: []api.Param{path, {Name: "q", Doc: "Only names that contain this text, in any letter case"},
			{Name: "cursor", Doc: "nextCursor of the previous page"}, {Name: "limit", Doc: "Entries per page: 100 by default, at most 1000", Integer: true}},
	}, {
		Method: http.MethodGet, Path: "/drives/{driveName}/content", ID: "ReadDriveFile", Reply: Content{}, Do: s.readFile,
		Doc:   "Read part of a regular file.",
		Query: []api.Param{target, {Name: "offset", Doc: "First byte; the default is 0", Integer: true}, {Name: "length", Doc: "Bytes: 4 MiB by default and at most", Integer: true}},
	}, {
		Method: http.MethodPut, Path: "/drives/{driveName}/content", ID: "UploadDriveFile", Body: api.Bytes{}, Reply: api.NoContent{}, Do: s.uploadFile,
		Doc:   "Store the raw request body as a file, which appears whole and durable. Missing directories are created.",
		Query: []api.Param{target, {Name: "replace", Doc: "Replace an existing file; by default that is a conflict", Enum: []string{"true", "false"}}},
	}, {
		Method: http.MethodGet, Path: "/drives/{driveName}/archive", ID: "DownloadDriveArchive", Reply: api.Stream(nil), Do: s.downloadArchive,
		Doc: `Read a directory as a tar stream. The last entry of a complete stream is "./".`, Query: []api.Param{path},
	}, {
		Method: http.MethodPut, Path: "/drives/{driveName}/archive", ID: "UploadDriveArchive", Body: api.Bytes{}, Reply: drivetar.Extracted{}, Do: s.uploadArchive,
		Doc:   "Extract an uncompressed tar stream into a directory. Files of the same names are replaced, and other files stay.",
		Query: []api.Param{path, {Name: "force", Doc: "Also write into an existing .git; by default that is a conflict", Enum: []string{"true", "false"}}},
	}, {
		Method: http.MethodPost, Path: "/drives/{driveName}/rename", ID: "RenameDriveFile", Reply: api.NoContent{}, Do: s.renameFile,
		Doc: "Rename or move a file or directory.", Query: []api.Param{target, {Name: "to", Doc: "New path, which must not exist, in a directory that does", Required: true}},
	}, {
		Method: http.MethodDelete, Path: "/drives/{driveName}/files", ID: "DeleteDriveFile", Reply: api.NoContent{}, Do: s.deleteFile,
		Doc: "Delete anything but a directory.", Query: []api.Param{target},
	}, {
		Method: http.MethodPost, Path: "/drives/{driveName}/folders", ID: "CreateDriveFolder", Reply: api.NoContent{}, Do: s.createFolder,
		Doc: "Create a directory and its parents, unless they exist.", Query: []api.Param{target},
	}, {
		Method: http.MethodDelete, Path: "/drives/{driveName}/folders", ID: "DeleteDriveFolder", Reply: api.NoContent{}, Do: s.deleteFolder,
		Doc: "Delete a directory and its contents. It is not atomic, and safe to repeat.", Query: []api.Param{target},
	}}
}
