//! Arguments in the forms in which people paste them.
