/**
 * The name by which admins recognise a user. The email comes first, because users may be able to choose their label.
 * @param {{ email: string, label?: string }} user
 */
export const userName = ({ email, label }) => (label && label !== email ? `${email} – ${label}` : email);
