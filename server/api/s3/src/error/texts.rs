//! The codes for which S3 has one text, whatever exactly went wrong.

use super::Code;

impl Code {
    pub fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::AccessControlListNotSupported => "The bucket does not allow ACLs.",
            Self::AccessForbidden => {
                "CORSResponse: This CORS request is not allowed. This is usually because the evalution of \
                 Origin, request method / Access-Control-Request-Method or \
                 Access-Control-Request-Headers are not whitelisted by the resource's CORS spec."
            }
            Self::BucketAlreadyExists => {
                "The requested bucket name is not available. The bucket namespace is shared by all users \
                 of the system. Please select a different name and try again."
            }
            Self::BucketAlreadyOwnedByYou => {
                "Your previous request to create the named bucket succeeded and you already own it."
            }
            Self::EntityTooLarge => "Your proposed upload exceeds the maximum allowed object size.",
            Self::EntityTooSmall => "Your proposed upload is smaller than the minimum allowed size",
            Self::HeadersTooLarge => {
                "Your request header section exceeds the maximum allowed size."
            }
            Self::InternalError => "We encountered an internal error, please try again.",
            Self::InvalidAccessKeyId => {
                "The AWS Access Key Id you provided does not exist in our records."
            }
            Self::InvalidBucketAcl => {
                "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
            }
            Self::InvalidBucketName => "The specified bucket is not valid.",
            Self::InvalidDigest => "The Content-Md5 you specified is not valid.",
            Self::InvalidLocationConstraint => "The specified location-constraint is not valid",
            Self::InvalidPart => {
                "One or more of the specified parts could not be found.  The part may not have \
                 been uploaded, or the specified entity tag may not match the part's entity tag."
            }
            Self::InvalidPartNumber => "The requested partnumber is not satisfiable",
            Self::InvalidPartOrder => {
                "The list of parts was not in ascending order. Parts must be ordered by part \
                 number."
            }
            Self::InvalidRange => "The requested range is not satisfiable",
            Self::InvalidRedirectLocation => {
                "The website redirect location must have a prefix of 'http://' or 'https://' or \
                 '/'."
            }
            Self::InvalidStorageClass => "The storage class you specified is not valid",
            Self::InvalidToken => "The provided token is malformed or otherwise invalid.",
            Self::InvalidUri => "Couldn't parse the specified URI.",
            Self::KeyTooLong => "Your key is too long.",
            Self::MalformedPost => {
                "The body of your POST request is not well-formed multipart/form-data."
            }
            Self::MalformedTrailer => {
                "The request contained trailing data that was not well-formed or did not conform \
                 to our published schema."
            }
            Self::MalformedXml => {
                "The XML you provided was not well-formed or did not validate against our \
                 published schema."
            }
            Self::MaxMessageLengthExceeded => "Your request was too big.",
            Self::MetadataTooLarge => {
                "Your metadata headers exceed the maximum allowed metadata size"
            }
            Self::MethodNotAllowed => "The specified method is not allowed against this resource.",
            Self::MissingContentLength => "You must provide the Content-Length HTTP header.",
            Self::NoSuchBucket => "The specified bucket does not exist.",
            Self::NoSuchBucketPolicy => "The bucket policy does not exist.",
            Self::NoSuchConfiguration => "The specified configuration does not exist.",
            Self::NoSuchCorsConfiguration => "The CORS configuration does not exist",
            Self::NoSuchKey => "The specified key does not exist.",
            Self::NoSuchLifecycleConfiguration => "The lifecycle configuration does not exist",
            Self::NoSuchObjectLockConfiguration | Self::NoSuchObjectLockConfigurationInMinio => {
                "The specified object does not have a ObjectLock configuration"
            }
            Self::NoSuchPublicAccessBlock => "The public access block configuration was not found",
            Self::NoSuchTagSet => "The TagSet does not exist.",
            Self::NoSuchUpload => {
                "The specified multipart upload does not exist. The upload ID may be invalid, or \
                 the upload may have been aborted or completed."
            }
            Self::NoSuchVersion => "The specified version does not exist.",
            Self::NoSuchWebsiteConfiguration => {
                "The specified bucket does not have a website configuration"
            }
            Self::ObjectLockConfigurationNotFound => {
                "Object Lock configuration does not exist for this bucket."
            }
            Self::OperationAborted => {
                "A conflicting conditional operation is currently in progress against this \
                 resource. Try again."
            }
            Self::OwnershipControlsNotFound => "The bucket ownership controls were not found.",
            Self::PayloadHashMismatch => {
                "The provided 'x-amz-content-sha256' header does not match what was computed."
            }
            Self::PreconditionFailed => {
                "At least one of the pre-conditions you specified did not hold"
            }
            Self::ReplicationConfigurationNotFound => "The replication configuration was not found",
            Self::RequestTimeout => {
                "Your socket connection to the server was not read from or written to within the \
                 timeout period. Idle connections will be closed."
            }
            Self::RequestTimeTooSkewed => {
                "The difference between the request time and the current time is too large."
            }
            Self::ServerSideEncryptionConfigurationNotFound => {
                "The server side encryption configuration was not found"
            }
            Self::SignatureDoesNotMatch => {
                "The request signature we calculated does not match the signature you provided. \
                 Check your key and signing method."
            }
            _ => return None,
        })
    }
}
