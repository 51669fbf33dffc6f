export const heading = "Hello";

export const colour = "black";

export const footer = "A site for the tutorial";
